package testenv

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// A Process is a command that runs in the background.
type Process struct {
	Cmd    *exec.Cmd
	Log    fmt.Stringer  // the output so far
	Exited chan struct{} // closed once Cmd.ProcessState is set

	kill sync.Once
}

// StartProcess starts cmd and waits until ready returns nil. When the test ends, it kills the
// process, and fails the test if the process has reported a data race.
func StartProcess(t testing.TB, cmd *exec.Cmd, ready func() error) *Process {
	t.Helper()
	cmd.WaitDelay = time.Second // orphaned children may keep the output open
	p, err := Spawn(cmd)
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() && !p.Running() {
			t.Logf("%v had already exited: %v", cmd, cmd.ProcessState)
		}
		p.Kill()
		if _, report, found := strings.Cut(p.Log.String(), "DATA RACE"); found {
			t.Errorf("%v reported a data race:%.4000s", cmd, report)
		} else if t.Failed() {
			t.Logf("last output of %v:\n%s", cmd, p.Tail())
		}
	})
	must(t, p.Await(ready))
	return p
}

// Spawn starts cmd and collects its output in memory, except for a standard error that is already
// redirected. The caller must stop the process.
func Spawn(cmd *exec.Cmd) (*Process, error) {
	out := new(Output)
	return spawn(cmd, out, out)
}

// SpawnToFile is like [Spawn], but appends the output to a file.
func SpawnToFile(cmd *exec.Cmd, log LogFile) (*Process, error) {
	file, err := os.OpenFile(string(log), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return spawn(cmd, file, log)
}

func spawn(cmd *exec.Cmd, out io.Writer, log fmt.Stringer) (*Process, error) {
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = out, cmp.Or(cmd.Stderr, out), cmp.Or(cmd.SysProcAttr, ChildAttr())
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", cmd.Path, err)
	}
	p := &Process{Cmd: cmd, Log: log, Exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // the result is in cmd.ProcessState
		close(p.Exited)
	}()
	return p, nil
}

// Await polls check until it returns nil. It fails if the process exits or [Timeout] elapses first.
func (p *Process) Await(check func() error) error { return p.AwaitWithin(Timeout, check) }

// AwaitWithin is like [Process.Await], with the given timeout.
func (p *Process) AwaitWithin(timeout time.Duration, check func() error) (err error) {
	Poll(timeout, func() bool {
		err = check()
		return err == nil || !p.Running()
	})
	if err == nil {
		return nil
	}
	if !p.Running() {
		err = fmt.Errorf("exited unexpectedly (%v): %w", p.Cmd.ProcessState, err)
	}
	return p.WithLog(err)
}

// Running reports whether the process has yet to exit.
func (p *Process) Running() bool {
	select {
	case <-p.Exited:
		return false
	default:
		return true
	}
}

// ExitsWithin waits up to d for the process to exit, and reports whether it did.
func (p *Process) ExitsWithin(d time.Duration) bool {
	select {
	case <-p.Exited:
		return true
	case <-time.After(d):
		return false
	}
}

// Stop sends sig, gives the process the grace period to exit, and then calls Kill.
func (p *Process) Stop(sig syscall.Signal, grace time.Duration) {
	_ = p.Cmd.Process.Signal(sig)
	p.ExitsWithin(grace)
	p.Kill()
}

// Kill sends SIGKILL to the process, and to its process group if it has its own, and waits for the
// process to exit. Later calls do nothing.
func (p *Process) Kill() {
	p.kill.Do(func() {
		if p.Cmd.SysProcAttr.Setpgid {
			_ = syscall.Kill(-p.Cmd.Process.Pid, syscall.SIGKILL)
		}
		_ = p.Cmd.Process.Kill()
		<-p.Exited
	})
}

// Tail returns the end of the process's output.
func (p *Process) Tail() string {
	text := p.Log.String()
	return text[max(0, len(text)-8000):]
}

// WithLog wraps err with the process's command line and the end of its output.
func (p *Process) WithLog(err error) error {
	return fmt.Errorf("%v: %w; last output:\n%s", p.Cmd, err, p.Tail())
}

// Listens returns a readiness check that succeeds if addr accepts TCP connections.
func Listens(addr string) func() error {
	return func() error { return Dial(addr) }
}

// Responds returns a readiness check that succeeds if a GET request for url gets the given status.
func Responds(url string, status int) func() error {
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	return func() error {
		res, err := client.Get(url)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.StatusCode != status {
			return fmt.Errorf("%s returned status %d, want %d", url, res.StatusCode, status)
		}
		return nil
	}
}

// A LogFile is the path of a file that holds a process's output.
type LogFile string

// String returns the file's contents, or "" if the file can't be read.
func (f LogFile) String() string {
	text, _ := os.ReadFile(string(f))
	return string(text)
}

// An Output collects a process's output in memory. It is safe for concurrent use.
type Output struct {
	mu   sync.Mutex
	text bytes.Buffer
}

// Write implements io.Writer.
func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

// String returns the output so far.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}
