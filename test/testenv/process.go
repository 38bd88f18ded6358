package testenv

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// timeout limits how long a server may take to start, exit, or respond. It allows for a busy
// machine.
const timeout = time.Minute

// A process is a restartable server with a fixed port and directory.
type process struct {
	dir    string
	port   int
	owner  *syscall.Credential // nil for the current user
	cmd    *exec.Cmd           // nil unless running
	exited chan struct{}
}

// Addr returns the server's host:port, which is stable across restarts.
func (p *process) Addr() string { return loopback(p.port) }

// Port returns the server's TCP port.
func (p *process) Port() int { return p.port }

// Dir returns the directory that holds the server's files.
func (p *process) Dir() string { return p.dir }

// Log returns the server's output so far.
func (p *process) Log() string {
	text, _ := os.ReadFile(filepath.Join(p.dir, "log"))
	return string(text)
}

// Pause suspends the server. The kernel still accepts connections, but clients get no reply.
func (p *process) Pause() { p.signalAll(syscall.SIGSTOP) }

// Resume resumes a paused server.
func (p *process) Resume() { p.signalAll(syscall.SIGCONT) }

func (p *process) command(argv ...string) *exec.Cmd {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.SysProcAttr = p.dir, ChildAttr()
	cmd.SysProcAttr.Credential = p.owner
	return cmd
}

// run runs a setup command to completion as the server's user.
func (p *process) run(argv ...string) error {
	if out, err := p.command(argv...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", argv[0], err, out)
	}
	return nil
}

// start starts the server and polls the ready function until it returns nil.
func (p *process) start(argv []string, ready func() error) error {
	log, err := os.OpenFile(filepath.Join(p.dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd, exited := p.command(argv...), make(chan struct{})
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", argv[0], err)
	}
	p.cmd, p.exited = cmd, exited
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	if err := p.await(ready); err != nil {
		text := p.Log()
		return fmt.Errorf("start %s: %w\n%s", argv[0], err, text[max(0, len(text)-4000):])
	}
	return nil
}

func (p *process) await(ready func() error) error {
	for deadline := time.Now().Add(timeout); ; {
		select {
		case <-p.exited:
			return errors.New("the process exited")
		case <-time.After(10 * time.Millisecond):
		}
		if err := ready(); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// stop signals the server, if it is running, and waits for it to exit. It panics if the
// server ignores the signal.
func (p *process) stop(sig syscall.Signal) {
	if p.cmd == nil {
		return
	}
	_ = p.cmd.Process.Signal(sig)
	p.Resume() // a paused process doesn't handle signals
	select {
	case <-p.exited:
		p.cmd = nil
	case <-time.After(timeout):
		panic(fmt.Sprintf("testenv: %s is still running %v after signal %q", p.cmd.Path, timeout, sig))
	}
}

// signalAll signals the server and, on Linux, its children. PostgreSQL runs each backend in a
// separate session, so signaling the process group would miss the backends.
func (p *process) signalAll(sig syscall.Signal) {
	if p.cmd == nil || p.cmd.Process.Signal(sig) != nil {
		return
	}
	for _, pid := range Children(p.cmd.Process.Pid) {
		_ = syscall.Kill(pid, sig)
	}
}

// Children returns the IDs of a process's children. It returns nil on systems without /proc.
func Children(parent int) (pids []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		text, _ := os.ReadFile(file)
		id, rest, _ := strings.Cut(string(text), " (")
		fields := strings.Fields(rest[strings.LastIndexByte(rest, ')')+1:]) // the fields start with the process state and the parent's PID
		if len(fields) > 1 && fields[1] == strconv.Itoa(parent) {
			pid, _ := strconv.Atoi(id)
			pids = append(pids, pid)
		}
	}
	return pids
}
