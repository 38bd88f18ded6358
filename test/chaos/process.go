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

// patience is how long a process may take to start or to end on a busy machine.
const patience = 60 * time.Second

// A process can be killed, paused and started again. Its output is appended to a log in its folder.
type process struct {
	name    string
	dir     string
	addr    string // where it serves
	command []string
	as      *syscall.Credential
	ready   func() error
	failed  func(error) // called if it ends unasked

	cmd    *exec.Cmd
	done   chan struct{}
	mayEnd atomic.Bool
}

// start runs the command, and waits until it is ready.
func (p *process) start() error {
	if err := p.run(); err != nil {
		return err
	}
	return p.await(p.ready)
}

// await waits until the process is as it should be.
func (p *process) await(is func() error) error {
	for began := time.Now(); ; time.Sleep(25 * time.Millisecond) {
		err := is()
		if err == nil {
			return nil
		}
		select {
		case <-p.done:
			return p.withLog(errors.New("it ended at once"))
		default:
		}
		if time.Since(began) > patience {
			return p.withLog(err)
		}
	}
}

func (p *process) run() error {
	log, err := os.OpenFile(filepath.Join(p.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open a log: %w", err)
	}
	defer log.Close()
	cmd := exec.Command(p.command[0], p.command[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = p.dir, log, log
	// An interrupt of the terminal is ours alone: we end the others.
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.as, Setpgid: true}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", p.name, err)
	}
	done := make(chan struct{})
	p.cmd, p.done = cmd, done
	p.mayEnd.Store(false)
	go func() {
		err := cmd.Wait()
		if !p.mayEnd.Load() {
			p.failed(p.withLog(fmt.Errorf("it ended by itself: %v", err)))
		}
		close(done)
	}()
	return nil
}

// log is what the process wrote, if that can be read.
func (p *process) log() string {
	text, _ := os.ReadFile(filepath.Join(p.dir, "log"))
	return string(text)
}

// withLog is an error with the end of what the process wrote.
func (p *process) withLog(err error) error {
	text := p.log()
	return fmt.Errorf("%s: %w; the end of its log:\n%s", p.name, err, text[max(0, len(text)-2000):])
}

// pids are those of the process and its children, if it runs. PostgreSQL has a child for each connection.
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

// refuseWrites lets each write to a file fail for some time, as a full disk does. It needs no root.
func (p *process) refuseWrites(ctx context.Context, d time.Duration) error {
	limit := func(size string) (first error) {
		for i, pid := range p.pids() {
			cmd := exec.Command("prlimit", "--pid", strconv.Itoa(pid), "--fsize="+size+":")
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.as}
			if err := cmd.Run(); i == 0 { // a child may have ended meanwhile
				first = err
			}
		}
		return first
	}
	if err := limit("0"); err != nil {
		return fmt.Errorf("run prlimit, of util-linux: %w", err)
	}
	wait(ctx, d)
	_ = limit("unlimited") // it may have ended of that
	return nil
}

// kill ends the process at once, as a crash does.
func (p *process) kill() {
	if p.cmd == nil {
		return
	}
	p.mayEnd.Store(true)
	_ = p.cmd.Process.Signal(syscall.SIGSTOP) // or it has new children meanwhile
	p.signal(syscall.SIGKILL)
	<-p.done
}

// drain ends the process by SIGTERM, which must succeed.
func (p *process) drain() error {
	p.mayEnd.Store(true)
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(patience):
		return p.withLog(errors.New("it does not end after SIGTERM"))
	}
	if code := p.cmd.ProcessState.ExitCode(); code != 0 {
		return p.withLog(fmt.Errorf("it ended with %d after SIGTERM", code))
	}
	return nil
}

// pause stops the process for some time.
func (p *process) pause(ctx context.Context, d time.Duration) {
	p.signal(syscall.SIGSTOP)
	wait(ctx, d)
	p.signal(syscall.SIGCONT)
}

// wait waits until the time is over or the run ends.
func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// listens says whether somebody accepts connections there.
func listens(addr string) func() error {
	return func() error { return testenv.Dial(addr) }
}

func port(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}
