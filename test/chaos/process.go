package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"idemproxy/test/testenv"
)

// processTimeout is how long a process may take to start or exit on a busy machine.
const processTimeout = 60 * time.Second

// A process is a child process that can be killed, paused, and restarted. Its output is appended to
// a log in its directory.
type process struct {
	name    string
	dir     string
	addr    string // listen address
	command []string
	cred    *syscall.Credential
	ready   func() error
	failed  func(error) // called if the process exits unexpectedly

	cmd          *exec.Cmd
	done         chan struct{}
	exitExpected atomic.Bool
}

// start runs the command and waits until the process is ready.
func (p *process) start() error {
	if err := p.run(); err != nil {
		return err
	}
	return p.await(p.ready)
}

// await polls cond until it returns nil. It fails if the process exits or processTimeout elapses.
func (p *process) await(cond func() error) error {
	for began := time.Now(); ; time.Sleep(25 * time.Millisecond) {
		err := cond()
		if err == nil {
			return nil
		}
		select {
		case <-p.done:
			return p.withLog(errors.New("exited before it was ready"))
		default:
		}
		if time.Since(began) > processTimeout {
			return p.withLog(err)
		}
	}
}

func (p *process) run() error {
	log, err := os.OpenFile(filepath.Join(p.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open log file: %w", err)
	}
	defer log.Close()
	cmd := exec.Command(p.command[0], p.command[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = p.dir, log, log
	// Use a separate process group, so that Ctrl-C reaches only the chaos command, which then stops
	// its children.
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.cred, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", p.name, err)
	}
	done := make(chan struct{})
	p.cmd, p.done = cmd, done
	p.exitExpected.Store(false)
	go func() {
		err := cmd.Wait()
		if !p.exitExpected.Load() {
			p.failed(p.withLog(fmt.Errorf("exited unexpectedly: %v", err)))
		}
		close(done)
	}()
	return nil
}

// log returns the process's output, or "" if it can't be read.
func (p *process) log() string {
	text, _ := os.ReadFile(filepath.Join(p.dir, "log"))
	return string(text)
}

// withLog wraps err with the process's name and the end of its log.
func (p *process) withLog(err error) error {
	text := p.log()
	return fmt.Errorf("%s: %w; end of log:\n%s", p.name, err, text[max(0, len(text)-2000):])
}

// pids returns the PIDs of the process and its children, or nil if the process has exited.
// PostgreSQL forks a child for each connection.
func (p *process) pids() []int {
	select {
	case <-p.done:
		return nil
	default:
	}
	return append([]int{p.cmd.Process.Pid}, testenv.Children(p.cmd.Process.Pid)...)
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
	if p.cmd == nil {
		return
	}
	p.exitExpected.Store(true)
	_ = p.cmd.Process.Signal(syscall.SIGSTOP) // stop the process first, so that it can't fork new children
	p.signal(syscall.SIGKILL)
	<-p.done
}

// drain sends SIGTERM and expects a clean exit.
func (p *process) drain() error {
	p.exitExpected.Store(true)
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(processTimeout):
		return p.withLog(errors.New("did not exit after SIGTERM"))
	}
	if code := p.cmd.ProcessState.ExitCode(); code != 0 {
		return p.withLog(fmt.Errorf("exit code %d after SIGTERM", code))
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

// listens returns a check that succeeds if addr accepts connections.
func listens(addr string) func() error {
	return func() error { return testenv.Dial(addr) }
}

func port(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}
