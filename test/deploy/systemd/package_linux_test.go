package systemd

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// boot is a script that starts systemd in an in-memory overlay of the host's file system, without
// the host's network.
const boot = `
set -e
mount --make-rprivate /
mount -t tmpfs tmpfs "$0"
cd "$0"
mkdir upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay root
cd root
cp "$1" idemproxy.deb
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs tmp
mount --rbind /dev dev
ip link set lo up
rm -f usr/sbin/policy-rc.d
pivot_root . mnt # PrivateUsers does not work in a chroot
umount -l /mnt
container=test exec /lib/systemd/systemd --unit=basic.target
`

// A machine is a system started by the boot script.
type machine struct {
	t   *testing.T
	pid string // host PID of the machine's systemd process
}

// requireMachine skips the test unless a machine can be started.
func requireMachine(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("dpkg-deb"); err != nil || os.Getuid() != 0 {
		t.Skip("testing the package under systemd requires Debian and root")
	}
	// if systemd is not installed, this skips the test locally and fails it in CI
	analyze(t, "--version")
}

func start(t *testing.T, deb string) machine {
	t.Helper()
	cmd := exec.Command("bash", "-c", boot, t.TempDir(), deb)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET | syscall.CLONE_NEWIPC | syscall.CLONE_NEWUTS | syscall.CLONE_NEWCGROUP,
		Pdeathsig:  syscall.SIGKILL,
	}
	m := machine{t: t}
	// the cleanup kills PID 1, and so every process in the namespace
	testenv.StartProcess(t, cmd, func() error {
		m.pid = strconv.Itoa(cmd.Process.Pid)
		if state, _ := m.try("systemctl is-system-running"); state != "running" && state != "degraded" {
			return fmt.Errorf("systemd is in state %q", state)
		}
		return nil
	})
	return m
}

// try runs shell commands on the machine and returns their output.
func (m machine) try(commands string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, "nsenter", "-t", m.pid, "-a", "-r", "-w", "bash", "-ec", commands).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// run runs shell commands on the machine. It fails the test unless they succeed and their output
// contains every string in want.
func (m machine) run(commands string, want ...string) string {
	m.t.Helper()
	out, err := m.try(commands)
	for _, w := range want {
		if !strings.Contains(out, w) {
			m.t.Errorf("%s: no %q in: %s", commands, w, out)
		}
	}
	if err != nil {
		log, _ := m.try("journalctl --no-pager -n 20 -u idemproxy")
		m.t.Fatalf("%s: %v: %s\n%s", commands, err, out, log)
	}
	return out
}

// overwriteEnvironment replaces the start of a process's environment with entry, as a compromised
// service could. Field 50 of /proc/PID/stat is the environment's address.
func (m machine) overwriteEnvironment(pid, entry string) {
	m.t.Helper()
	m.run(fmt.Sprintf(`cd /proc/%s
		printf '%%s\0' %q | dd of=mem bs=1 seek="$(cut -d ' ' -f 50 stat)" conv=notrunc status=none
		head -z -n 1 environ`, pid, entry), entry)
}

// makePackage builds a .deb like the one in .goreleaser.yaml, without documentation or completions.
func makePackage(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for to, from := range map[string]string{
		"usr/bin/idemproxy":                        testenv.RequireBinary(t),
		"usr/lib/systemd/system/idemproxy.service": root + "/deploy/systemd/idemproxy.service",
		"usr/lib/systemd/system/idemproxy.socket":  root + "/deploy/systemd/idemproxy.socket",
		"etc/idemproxy/idemproxy.yaml":             root + "/deploy/systemd/idemproxy.yaml",
		"DEBIAN/postinst":                          root + "/deploy/systemd/postinstall.sh",
		"DEBIAN/prerm":                             root + "/deploy/systemd/preremove.sh",
	} {
		if out, err := exec.Command("install", "-D", from, filepath.Join(dir, "package", to)).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	for name, text := range map[string]string{
		"control":   "Package: idemproxy\nVersion: 1\nArchitecture: all\nMaintainer: nobody <nobody@localhost>\nDescription: a test\n",
		"conffiles": "/etc/idemproxy/idemproxy.yaml\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, "package/DEBIAN", name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	deb := filepath.Join(dir, "idemproxy.deb")
	if out, err := exec.Command("dpkg-deb", "-Znone", "--build", filepath.Join(dir, "package"), deb).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return deb
}

// TestPackage installs, configures, upgrades, and removes the package on a machine running systemd.
func TestPackage(t *testing.T) {
	requireMachine(t)
	const (
		install = "dpkg -i /idemproxy.deb"
		file    = "/etc/idemproxy/idemproxy.yaml"
		ready   = "curl -sS http://127.0.0.1:9090/readyz"
		pid     = "systemctl show -P MainPID idemproxy"
		status  = "systemctl show -P StatusText idemproxy"
	)
	m := start(t, makePackage(t))
	m.run(install)
	if m.run(pid) != "0" {
		t.Error("installing the package started the service")
	}
	m.run("systemctl start idemproxy; "+ready, "ready")
	m.run(status, "serving")
	old := m.run(pid)

	m.run("sed -i /missing_header/d "+file+"; systemctl reload idemproxy; curl -sS -d x http://127.0.0.1:8080/", "missing_key")
	m.run("echo 'nonsense: 1' >>" + file + "; ! systemctl reload idemproxy")
	m.run(status, "previous configuration")
	m.run(install, file, "nonsense: unknown setting", "run: systemctl restart idemproxy")
	// Neither entry may replace the validation. Both would succeed, and so cause a restart.
	for _, entry := range []string{"true", "--split-string=true"} {
		m.overwriteEnvironment(old, entry)
		m.run(install, "nonsense: unknown setting")
	}
	m.run("sed -i -e /nonsense/d -e 's/type: file/# &/' " + file)
	m.run(install, "store.type: is required", "The old version is still running")
	m.run("sed -i 's/# type: file/type: file/' " + file + "; chmod 600 " + file) // valid, but only root can read it
	m.run(install, "permission denied")
	m.run(ready, "ready")
	if m.run(pid) != old {
		t.Error("the upgrade stopped the old version, although the new one rejects the configuration")
	}

	m.run("chmod 644 " + file)
	m.run(install)
	m.run(ready, "ready")
	if now := m.run(pid); now == old || now == "0" {
		t.Errorf("got PID %s after the upgrade, want a new process (was %s)", now, old)
	}
	m.run("! systemctl is-enabled idemproxy.socket", "disabled")
	testSocket(m, install)

	m.run("dpkg -r idemproxy; ! systemctl is-active idemproxy.service idemproxy.socket")
	m.run("journalctl --no-pager -u idemproxy", `"msg":"stopped"`, "Deactivated successfully")
}

// Since version 256, systemd gives ExecReload neither the credentials nor their directory's name.
func TestReloadWithCredentials(t *testing.T) {
	requireMachine(t)
	const (
		file   = "/etc/idemproxy/idemproxy.yaml"
		dropIn = "/etc/systemd/system/idemproxy.service.d"
	)
	m := start(t, makePackage(t))
	m.run("mount --make-shared /run") // credentials need this, and systemd skips it in a container
	m.run("dpkg -i /idemproxy.deb; umask 077; echo a-token-of-sufficient-length >/etc/idemproxy/token")
	m.run("mkdir " + dropIn + `; printf '[Service]\nLoadCredential=token:/etc/idemproxy/token\n' >` + dropIn + "/token.conf")
	m.run(`echo 'control: {listen: "127.0.0.1:9091", token_file: "${CREDENTIALS_DIRECTORY}/token"}' >>` + file)
	m.run("systemctl daemon-reload; systemctl start idemproxy")

	m.run("sed -i /missing_header/d "+file+"; systemctl reload idemproxy; curl -sS -d x http://127.0.0.1:8080/", "missing_key")
	m.run("echo 'nonsense: 1' >>" + file + "; ! systemctl reload idemproxy")
}

// testSocket enables the socket unit, and checks that no request is refused after a crash or during
// an upgrade.
func testSocket(m machine, install string) {
	const (
		pid     = "systemctl show -P MainPID idemproxy"
		request = "curl -sS -d x http://127.0.0.1:8080/ | grep -q missing_key"
	)
	m.run("systemctl stop idemproxy.service; systemctl enable --now idemproxy.socket idemproxy.service")
	m.run("old=$(" + pid + "); kill -9 $old; while kill -0 $old 2>/dev/null; do sleep 0.01; done; " + request)
	old := m.run(pid)
	m.run(install + " & while kill -0 $! 2>/dev/null; do " + request + "; done; wait $!")
	if m.run(pid) == old {
		m.t.Error("the upgrade did not restart the proxy")
	}
}
