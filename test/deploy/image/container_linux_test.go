package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/deploy/process"
	"idemproxy/test/testenv"
)

// waitTimeout is the timeout for every wait in these tests. It is long enough to allow for a busy
// machine.
const waitTimeout = time.Minute

// requireRoot ensures that the test is running as root. If it isn't, the test fails in CI and is
// skipped elsewhere.
func requireRoot(t *testing.T) {
	t.Helper()
	if os.Getuid() != 0 {
		testenv.Unavailable(t, "running the image requires root for mount and chroot")
	}
}

// A container is a running instance of the image.
type container struct {
	t      *testing.T
	cmd    *exec.Cmd
	output process.Output
	exited chan struct{}
}

// start runs the image as a container runtime would, with the image's entry point, user, and
// environment. If args is empty, the image's default command is used. The container uses the host's
// network unless c specifies another.
func start(t *testing.T, c confinement, args ...string) *container {
	t.Helper()
	requireRoot(t)
	config := configuration(t)
	uid, _, _ := strings.Cut(config.User, ":")
	var err error
	if c.User, err = strconv.Atoi(uid); err != nil {
		t.Fatal(err)
	}
	if len(args) == 0 {
		args = config.Cmd
	}
	if c.Args == nil {
		c.Args = config.Entrypoint
	}
	c.Args = append(c.Args[:len(c.Args):len(c.Args)], args...)
	c.Env = append(config.Env[:len(config.Env):len(config.Env)], c.Env...)
	c.Root = sharedImage(t).image
	encoded, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	started := &container{t: t, cmd: exec.Command("/proc/self/exe"), exited: make(chan struct{})}
	started.cmd.Env = []string{confineVariable + "=" + string(encoded)}
	started.cmd.Stdout, started.cmd.Stderr = &started.output, &started.output
	started.cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWIPC, Pdeathsig: syscall.SIGKILL}
	if c.Loopback {
		started.cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWNET
	}
	if err := started.cmd.Start(); err != nil {
		t.Fatalf("start a container: %v", err)
	}
	go func() {
		_ = started.cmd.Wait()
		close(started.exited)
	}()
	t.Cleanup(func() {
		_ = started.cmd.Process.Kill()
		<-started.exited
		if t.Failed() {
			t.Logf("output of %q:\n%s", args, started.output.String())
		}
	})
	return started
}

// wait waits for the container to exit and returns its exit code.
func (c *container) wait() int {
	c.t.Helper()
	select {
	case <-c.exited:
	case <-time.After(waitTimeout):
		c.t.Fatal("the container did not exit")
	}
	return c.cmd.ProcessState.ExitCode()
}

// stop sends SIGTERM and expects a clean exit.
func (c *container) stop() {
	c.t.Helper()
	if err := c.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		c.t.Fatal(err)
	}
	if code := c.wait(); code != 0 {
		c.t.Errorf("exit code %d after SIGTERM, want 0", code)
	}
}

// eventually waits until cond is true and fails if the container exits first.
func (c *container) eventually(what string, cond func() bool) {
	c.t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if cond() {
			return
		}
		select {
		case <-c.exited:
			c.t.Fatalf("the container exited (%v) while waiting until %s", c.cmd.ProcessState, what)
		default:
		}
	}
	c.t.Fatalf("timed out after %v waiting until %s", waitTimeout, what)
}

// status returns a field of the container's /proc/PID/status.
func (c *container) status(name string) string {
	c.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.cmd.Process.Pid))
	if err != nil {
		c.t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.Join(strings.Fields(value), " ")
		}
	}
	c.t.Fatalf("no %s", name)
	return ""
}

// responds returns a function that reports whether a GET of url returns 200.
func responds(url string) func() bool {
	return func() bool {
		response, err := http.Get(url)
		if err != nil {
			return false
		}
		response.Body.Close()
		return response.StatusCode == http.StatusOK
	}
}

// volume returns a new directory owned by the image's user.
func volume(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp(scratch, "volume-") //nolint:usetesting // other users need access
	if err != nil {
		t.Fatal(err)
	}
	// Copy the owner and mode from the image's mount point, as a container runtime would.
	info, err := os.Stat(sharedImage(t).image + "/var/lib/idemproxy")
	if err != nil {
		t.Fatal(err)
	}
	owner := info.Sys().(*syscall.Stat_t)
	if err := errors.Join(os.Chown(dir, int(owner.Uid), int(owner.Gid)), os.Chmod(dir, info.Mode().Perm())); err != nil {
		t.Fatal(err)
	}
	return dir
}
