package image

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// confineVariable passes a JSON-encoded confinement to the re-executed test binary.
const confineVariable = "TEST_CONFINE"

// A confinement describes a container. A helper process starts as root in new namespaces, applies
// the confinement, and then executes the image's program.
type confinement struct {
	// Root is the image's file system, which is mounted read-only.
	Root string
	// State, if set, is mounted read-write at /var/lib/idemproxy.
	State string
	// Config, if set, is mounted over the image's configuration file.
	Config string
	// Network is the PID of a process whose network namespace the container joins. If it is 0, the
	// container keeps its current namespace.
	Network int
	// Loopback, if true, gives the container a new network namespace with the loopback device
	// enabled.
	Loopback bool
	// User is the numeric ID that the container's process uses as both its UID and its GID.
	User int
	Args []string
	Env  []string
}

// maybeConfine turns this process into a container if confineVariable is set. In that case, it
// never returns.
func maybeConfine() {
	encoded := os.Getenv(confineVariable)
	if encoded == "" {
		return
	}
	runtime.LockOSThread() // namespaces and capabilities are per thread
	var c confinement
	err := json.Unmarshal([]byte(encoded), &c)
	if err == nil {
		err = c.enter()
	}
	fmt.Fprintln(os.Stderr, "confine:", err)
	os.Exit(125)
}

func (c confinement) enter() error {
	if err := c.join(); err != nil {
		return fmt.Errorf("network: %w", err)
	}
	if err := c.mount(); err != nil {
		return fmt.Errorf("mount: %w", err)
	}
	if err := errors.Join(unix.Chroot(c.Root), unix.Chdir("/")); err != nil {
		return fmt.Errorf("chroot: %w", err)
	}
	if err := c.dropPrivileges(); err != nil {
		return fmt.Errorf("drop privileges: %w", err)
	}
	return fmt.Errorf("exec %s: %w", c.Args[0], unix.Exec(c.Args[0], c.Args, c.Env))
}

func (c confinement) join() error {
	if c.Network != 0 {
		ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", c.Network))
		if err != nil {
			return err
		}
		defer ns.Close()
		return unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET)
	}
	if !c.Loopback {
		return nil
	}
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request)
}

// mount sets up the root file system as `docker run --read-only` does: only the state volume is
// writable.
func (c confinement) mount() error {
	const confined = unix.MS_NOSUID | unix.MS_NODEV
	bind := func(from, to string, flags uintptr) error {
		if err := unix.Mount(from, to, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("%s: %w", to, err)
		}
		return unix.Mount("", to, "", unix.MS_BIND|unix.MS_REMOUNT|confined|flags, "")
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	proc := filepath.Join(c.Root, "proc") // container runtimes also create this directory
	if err := os.MkdirAll(proc, 0o555); err != nil {
		return err
	}
	if err := bind(c.Root, c.Root, unix.MS_RDONLY); err != nil {
		return err
	}
	if err := unix.Mount("proc", proc, "proc", confined|unix.MS_NOEXEC, ""); err != nil {
		return err
	}
	if c.State != "" {
		if err := bind(c.State, c.Root+"/var/lib/idemproxy", unix.MS_NOEXEC); err != nil {
			return err
		}
	}
	if c.Config != "" {
		return bind(c.Config, c.Root+"/etc/idemproxy/idemproxy.yaml", unix.MS_RDONLY)
	}
	return nil
}

// dropPrivileges switches to c.User, drops all capabilities, and prevents the process from regaining
// them.
func (c confinement) dropPrivileges() error {
	for capability := uintptr(0); ; capability++ {
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); errors.Is(err, unix.EINVAL) {
			break // we are past the last capability that the kernel supports
		} else if err != nil {
			return err
		}
	}
	return errors.Join(
		syscall.Setgroups(nil), syscall.Setgid(c.User), syscall.Setuid(c.User),
		unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0),
		// Have the kernel kill the container when the test process exits. Pdeathsig must be set
		// again because changing the user cleared it.
		unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0),
	)
}
