package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"idemproxy/test/testenv"
)

const (
	clients    = 64
	fullRounds = 12 // for the page
	million    = 1_000_000
)

// A bench is one run.
type bench struct {
	rounds   int
	time     time.Duration // of one measurement
	records  int           // of the subject that has many
	write    bool
	subjects []*subject

	dir       string // for all files
	self      string // this program
	program   string // idemproxy
	upstream  string // its address
	processes []*process
	missing   []string // titles of subjects that this machine can't run
	busy      float64  // the part of the machine that others used
}

// prepare starts the upstream and the subjects, and fills the stores.
func (b *bench) prepare(ctx context.Context) (err error) {
	if b.dir, err = os.MkdirTemp("/var/tmp", "idemproxy-bench-"); err != nil { // a disk; /tmp may be memory
		return fmt.Errorf("make a folder: %w", err)
	}
	if err := os.Chmod(b.dir, 0o711); err != nil { // PostgreSQL runs as another user
		return err
	}
	if b.self, err = os.Executable(); err != nil {
		return err
	}
	if b.program, err = build(ctx, b.dir); err != nil {
		return err
	}
	if err := b.startUpstream(ctx); err != nil {
		return err
	}
	for _, s := range slices.Clone(b.subjects) {
		err := b.start(ctx, s)
		switch {
		case errors.Is(err, exec.ErrNotFound):
			fmt.Printf("%s is LEFT OUT: %v\n", s.title, err)
			b.missing = append(b.missing, s.title)
			b.subjects = slices.DeleteFunc(b.subjects, func(other *subject) bool { return other == s })
		case err != nil:
			return err
		}
	}
	b.busy = busy()
	fmt.Printf("Others use %.0f %% of this machine.\n", b.busy*100)
	for _, s := range b.subjects {
		if s.idle, err = s.proxy.memory("VmRSS"); err != nil {
			return err
		}
		if err := s.fill(ctx, b.upstream); err != nil {
			return err
		}
	}
	return nil
}

// measure has the subjects take turns, in random order, after a short one that warms
// them up and does not count.
func (b *bench) measure(ctx context.Context) error {
	for round := range b.rounds + 1 {
		d := b.time
		if round == 0 {
			d = 100 * time.Millisecond
		}
		for _, i := range rand.Perm(len(b.subjects)) {
			s := b.subjects[i]
			if err := s.turn(ctx, b.upstream, d, s.path == guarded); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			if round == 0 {
				s.first, s.retry = figures{}, figures{}
			}
		}
		fmt.Printf("round %d of %d\n", round, b.rounds)
	}
	return nil
}

func (b *bench) startUpstream(ctx context.Context) error {
	dir, addr, err := b.place("upstream")
	if err != nil {
		return err
	}
	b.upstream = addr
	return b.started(start(ctx, dir, addr, nil, listens(addr), b.self, "upstream", addr))
}

// place is a folder and an address for a process.
func (b *bench) place(name string) (dir, addr string, err error) {
	dir = filepath.Join(b.dir, name)
	if err := os.Mkdir(dir, 0o711); err != nil {
		return "", "", err
	}
	return dir, testenv.FreeAddr(), nil
}

// started remembers a process, to stop it in the end.
func (b *bench) started(p *process, err error) error {
	if err == nil {
		b.processes = append(b.processes, p)
	}
	return err
}

// stop ends what was started, the last first, and removes its files.
func (b *bench) stop() {
	for _, p := range slices.Backward(b.processes) {
		p.stop()
	}
	_ = os.RemoveAll(b.dir)
}

// build returns the program, built as `make build` does.
func build(ctx context.Context, dir string) (string, error) {
	program := filepath.Join(dir, "idemproxy")
	command := exec.CommandContext(ctx, "go", "build", "-trimpath", "-tags", "grpcnotrace", "-ldflags", "-s -w", "-o", program, "idemproxy/cmd/idemproxy")
	command.Env = append(command.Environ(), "CGO_ENABLED=0")
	if text, err := command.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build idemproxy: %w\n%s", err, text)
	}
	return program, nil
}

// busy is the part of this machine's processors that others use now, while nothing of ours has
// anything to do.
func busy() float64 {
	const second = 100 // USER_HZ
	before := idle()
	time.Sleep(time.Second)
	return max(0, 1-(idle()-before)/float64(second*runtime.NumCPU()))
}

// idle is how long the processors did nothing since the machine's start.
func idle() (ticks float64) {
	text, _ := os.ReadFile("/proc/stat")
	_, _ = fmt.Sscanf(string(text), "cpu %f %f %f %f", new(float64), new(float64), new(float64), &ticks) // 0 counts as busy
	return ticks
}
