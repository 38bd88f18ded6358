package harness

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/testenv"
)

// Command returns a command that runs idemproxy without any inherited IDEMPROXY_ variables.
func Command(args ...string) *exec.Cmd {
	cmd := exec.Command(Suite.Binary, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "IDEMPROXY_") })
	cmd.Env = append(cmd.Env, "GORACE=atexit_sleep_ms=0") // the race detector otherwise delays exit by a second
	cmd.SysProcAttr = testenv.ChildAttr()
	return cmd
}

// Tail returns at most the last n bytes of s.
func Tail(s string, n int) string { return s[max(0, len(s)-n):] }

// Run runs idemproxy and waits for it to exit, killing it after [Timeout].
func Run(t *testing.T, args ...string) (exit int, stdout, stderr string) {
	t.Helper()
	var out, errs SyncBuffer
	cmd := Command(args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	timer := time.AfterFunc(Timeout, func() { _ = cmd.Process.Kill() })
	defer timer.Stop()
	err := cmd.Run()
	if _, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), out.String(), errs.String()
}

// StartCommand starts cmd and kills it when the test ends.
func StartCommand(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = testenv.ChildAttr()
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
}

// SyncBuffer collects a process's output. It is safe for concurrent use.
type SyncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (o *SyncBuffer) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.Write(p)
}

func (o *SyncBuffer) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.b.String()
}
