package testenv

import (
	"os/exec"
	"strings"
	"testing"
	"time"
)

func TestAwaitReportsAnExit(t *testing.T) {
	p, err := Spawn(exec.Command("/bin/sh", "-c", "echo $((6 * 7)) errors >&2; exit 3"))
	must(t, err)
	err = p.Await(Listens(FreeAddr()))
	if err == nil || !strings.Contains(err.Error(), "exit status 3") || !strings.Contains(err.Error(), "42 errors") {
		t.Errorf("got %v, want the exit status and the output", err)
	}
}

func TestPollTimesOut(t *testing.T) {
	if Poll(10*time.Millisecond, func() bool { return false }) {
		t.Error("Poll reported that a false condition was met")
	}
}
