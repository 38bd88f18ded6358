package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"idemproxy/test/support/testenv"
)

// A process is a child process that can be killed, paused, and restarted. Its output is appended to
// a log in its directory.
type process struct {
	name    string
	dir     string
	addr    string // listen address
	busPort string // the second port of a Redis Cluster node
	command []string
	cred    *syscall.Credential
	ready   func() error
	failed  func(error) // called if the process exits unexpectedly

	*testenv.Process              // the most recent run, or nil
	exitExpected     *atomic.Bool // belongs to the most recent run
}

// start runs the command and waits until the process is ready.
func (p *process) start() error {
	cmd := testenv.Command(p.command[0], p.command[1:]...)
	// Use a separate process group, so that Ctrl-C reaches only the chaos command, which then stops
	// its children.
	cmd.Dir, cmd.SysProcAttr = p.dir, &syscall.SysProcAttr{Credential: p.cred, Setpgid: true}
	started, err := testenv.SpawnToFile(cmd, p.log())
	if err != nil {
		return err
	}
	exitExpected := new(atomic.Bool)
	p.Process, p.exitExpected = started, exitExpected
	go func() {
		<-started.Exited
		if !exitExpected.Load() {
			p.failed(started.WithLog(fmt.Errorf("%s exited unexpectedly: %v", p.name, cmd.ProcessState)))
		}
	}()
	return p.Await(p.ready)
}

func (p *process) log() testenv.LogFile { return testenv.LogFile(filepath.Join(p.dir, "log")) }

// pids returns the PIDs of the process and its children, or nil if the process has exited.
// PostgreSQL forks a child for each connection.
func (p *process) pids() []int {
	if !p.Running() {
		return nil
	}
	return append([]int{p.Cmd.Process.Pid}, testenv.Children(p.Cmd.Process.Pid)...)
}

// signal sends a signal to the process and its children.
func (p *process) signal(s syscall.Signal) {
	for _, pid := range p.pids() {
		_ = syscall.Kill(pid, s)
	}
}

// failWrites simulates a full disk by making all of the process's file writes fail for the duration
// d. It doesn't require root.
func (p *process) failWrites(ctx context.Context, d time.Duration) error {
	limit := func(size string) (first error) {
		for i, pid := range p.pids() {
			cmd := exec.Command("prlimit", "--pid", strconv.Itoa(pid), "--fsize="+size+":")
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.cred}
			if err := cmd.Run(); i == 0 { // ignore errors for children, which may have exited
				first = err
			}
		}
		return first
	}
	if err := limit("0"); err != nil {
		return fmt.Errorf("run prlimit (from util-linux): %w", err)
	}
	wait(ctx, d)
	_ = limit("unlimited") // this fails if the write errors have crashed the process
	return nil
}

// kill simulates a crash with SIGKILL.
func (p *process) kill() {
	if p.Process == nil {
		return
	}
	p.exitExpected.Store(true)
	// stop the process first, so that it can't fork new children
	_ = p.Cmd.Process.Signal(syscall.SIGSTOP)
	p.signal(syscall.SIGKILL)
	<-p.Exited
}

// drain sends SIGTERM and expects a clean exit.
func (p *process) drain() error {
	p.exitExpected.Store(true)
	_ = p.Cmd.Process.Signal(syscall.SIGTERM)
	if !p.ExitsWithin(testenv.Timeout) {
		return p.WithLog(errors.New("did not exit after SIGTERM"))
	}
	if code := p.Cmd.ProcessState.ExitCode(); code != 0 {
		return p.WithLog(fmt.Errorf("exit code %d after SIGTERM", code))
	}
	return nil
}

// pause suspends the process for d.
func (p *process) pause(ctx context.Context, d time.Duration) {
	p.signal(syscall.SIGSTOP)
	wait(ctx, d)
	p.signal(syscall.SIGCONT)
}

// wait sleeps for d, or until ctx is canceled.
func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

func port(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}
