package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"idemproxy/test/support/testenv"
)

// A process is a child process of the benchmark.
type process struct {
	*testenv.Process
	name string
	addr string // listen address

	ready time.Duration // startup time, until the first successful readiness check
}

// start runs command in the background and waits until it is ready, which serves reports by
// returning nil. If cred is not nil, the command runs as that user. Its output goes to a log file
// in dir.
func start(ctx context.Context, dir, addr string, cred *syscall.Credential, serves func() error, command ...string) (*process, error) {
	cmd := testenv.Command(command[0], command[1:]...)
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: cred}
	cmd.Env = append(cmd.Env, "HOME="+dir) // Caddy writes to its home directory
	began := time.Now()
	started, err := testenv.SpawnToFile(cmd, testenv.LogFile(filepath.Join(dir, "log")))
	if err != nil {
		return nil, err
	}
	p := &process{Process: started, name: filepath.Base(dir), addr: addr}
	if err := cmp.Or(p.Await(serves), ctx.Err()); err != nil {
		p.stop()
		return nil, err
	}
	p.ready = time.Since(began)
	return p, nil
}

// stop interrupts the process and waits for it to exit, killing it after 10 seconds.
func (p *process) stop() {
	// not SIGTERM, which makes PostgreSQL wait for its clients to disconnect
	p.Stop(syscall.SIGINT, 10*time.Second)
}

// stat returns the fields of /proc/PID/stat that follow the command name.
func stat(pid int) ([]string, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return nil, err
	}
	return strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:])), nil
}

// cpuTime returns the user and system CPU time of the process and its children, including the
// children that have exited.
func (p *process) cpuTime() (time.Duration, error) {
	pid := p.Cmd.Process.Pid
	fields, err := stat(pid)
	if err != nil {
		return 0, fmt.Errorf("CPU time of %s: %w", p.name, err)
	}
	total, err1 := cpuClock(pid)
	user, err2 := strconv.ParseInt(fields[13], 10, 64)   // cutime
	system, err3 := strconv.ParseInt(fields[14], 10, 64) // cstime
	if err := errors.Join(err1, err2, err3); err != nil {
		return 0, fmt.Errorf("CPU time of %s: %w", p.name, err)
	}
	for _, child := range testenv.Children(pid) {
		d, _ := cpuClock(child) // zero if the child has just exited
		total += d
	}
	return total + time.Duration(user+system)*10*time.Millisecond, nil // USER_HZ is 100 on Linux
}

// memory returns the resident memory of the process and its children, in MiB. Set field to "VmRSS"
// for current usage or "VmHWM" for peak usage.
func (p *process) memory(field string) (mib float64, err error) {
	for _, pid := range append(testenv.Children(p.Cmd.Process.Pid), p.Cmd.Process.Pid) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0, fmt.Errorf("memory of %s: %w", p.name, err)
		}
		found := regexp.MustCompile(field + `:\s+(\d+) kB`).FindSubmatch(text)
		if found == nil {
			return 0, fmt.Errorf("memory of %s: no %s", p.name, field)
		}
		kib, _ := strconv.ParseFloat(string(found[1]), 64)
		mib += kib / 1024
	}
	return mib, nil
}
