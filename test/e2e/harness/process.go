package harness

import (
	"errors"
	"os/exec"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// Command returns a command that runs the idemproxy binary under test.
func Command(args ...string) *exec.Cmd { return testenv.Command(Suite.Binary, args...) }

// Run runs idemproxy and waits for it to exit. After [Timeout], it kills the process and fails the
// test.
func Run(t *testing.T, args ...string) (exit int, stdout, stderr string) {
	t.Helper()
	var out, errs testenv.Output
	cmd := Command(args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	timer := time.AfterFunc(Timeout, func() { _ = cmd.Process.Kill() })
	err := cmd.Wait()
	if !timer.Stop() {
		t.Fatalf("idemproxy %q did not exit within %s; stderr:\n%s", args, Timeout, errs.String())
	}
	if _, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), out.String(), errs.String()
}
