package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"idemproxy/test/support/testenv"
)

// A lab holds the processes and files of one measurement, and adds up their CPU time. The clients
// and the upstream run in the benchmark's own process, and don't count.
type lab struct {
	ctx     context.Context
	program string // path of the idemproxy binary
	dir     string // temporary directory

	clocks   []func() (time.Duration, error) // CPU times of the proxies and the stores
	commands time.Duration                   // CPU time of the commands that have finished
	cleanups []func()
}

func newLab(ctx context.Context, program string) (*lab, error) {
	// Use /var/tmp because the file store must write to a real disk, and /tmp may be a tmpfs.
	dir, err := os.MkdirTemp("/var/tmp", "idemproxy-features-")
	if err != nil {
		return nil, err
	}
	return &lab{ctx: ctx, program: program, dir: dir}, nil
}

// close stops the lab's processes and removes its files.
func (l *lab) close() {
	for _, cleanup := range slices.Backward(l.cleanups) {
		cleanup()
	}
	_ = os.RemoveAll(l.dir)
}

// cpu calls do the given number of times, and returns the mean CPU time that the lab's commands,
// proxies, and stores used for one call.
func (l *lab) cpu(times int, do func() error) (time.Duration, error) {
	before, err := l.cpuSoFar()
	if err != nil {
		return 0, err
	}
	for range times {
		if err := errors.Join(l.ctx.Err(), do()); err != nil {
			return 0, err
		}
	}
	after, err := l.cpuSoFar()
	return (after - before) / time.Duration(times), err
}

// compare measures one call of feature and one of baseline. The two take turns, so that a change
// in the machine's load affects both, and the result has the medians of five rounds.
func (l *lab) compare(callsPerRound int, feature, baseline func() error) (result, error) {
	const rounds = 5
	var costs [2][]time.Duration
	for range rounds {
		for i, do := range []func() error{feature, baseline} {
			d, err := l.cpu(callsPerRound, do)
			if err != nil {
				return result{}, err
			}
			costs[i] = append(costs[i], d)
		}
	}
	return cpuResult(median(costs[0]), median(costs[1])), nil
}

func median(all []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(all))[len(all)/2]
}

func (l *lab) cpuSoFar() (time.Duration, error) {
	total := l.commands
	for _, clock := range l.clocks {
		d, err := clock()
		if err != nil {
			return 0, err
		}
		total += d
	}
	return total, nil
}

// command runs idemproxy with the given arguments, and returns its standard output.
func (l *lab) command(args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := testenv.Command(l.program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w\n%s", cmd, err, &stderr)
	}
	l.commands += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return string(out), nil
}

// redis starts a Redis server, and returns it with the store settings for [lab.serve].
func (l *lab) redis() (server *testenv.Redis, store string, err error) {
	if server, err = testenv.LaunchRedis(); err != nil {
		return nil, "", err
	}
	l.cleanups = append(l.cleanups, server.Close)
	l.clocks = append(l.clocks, server.CPUTime)
	return server, fmt.Sprintf("type: redis, key_prefix: 'idem:', redis: {url: %q}", server.URL()), nil
}
