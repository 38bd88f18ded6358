// Package systemd tests the files in deploy/systemd, both with systemd's analysis tools and on a
// running systemd instance.
package systemd

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

const root = "../../.."

// exposure is the highest acceptable `systemd-analyze security` score, multiplied by 10.
const exposure = "11"

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func analyze(t *testing.T, args ...string) string {
	t.Helper()
	program := testenv.RequireProgram(t, "systemd-analyze")
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Errorf("systemd-analyze %v: %v", args, err)
	}
	return string(out)
}

func TestVerify(t *testing.T) {
	unit := filepath.Join(t.TempDir(), "idemproxy.service")
	// Substitute another executable: systemd-analyze requires it to exist, but idemproxy is not
	// installed.
	text := strings.ReplaceAll(read(t, "deploy/systemd/idemproxy.service"), "/usr/bin/idemproxy", "/bin/true")
	if err := os.WriteFile(unit, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	if out := analyze(t, "verify", unit); strings.Contains(out, "idemproxy.service:") {
		t.Errorf("systemd-analyze verify:\n%s", out)
	}
}

func TestSecurity(t *testing.T) {
	out := analyze(t, "security", "--offline=true", "--no-pager", "--threshold="+exposure, root+"/deploy/systemd/idemproxy.service")
	if t.Failed() {
		t.Log(out)
	}
}

func TestSettings(t *testing.T) {
	unit := read(t, "deploy/systemd/idemproxy.service")
	lines := slices.Collect(strings.Lines(unit))
	for _, want := range []string{
		"DynamicUser=yes", "StateDirectory=idemproxy", "ProtectSystem=strict", "NoNewPrivileges=yes", "CapabilityBoundingSet=",
		"SystemCallFilter=@system-service", "MemoryDenyWriteExecute=yes", "RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX",
		"ExecStartPre=/usr/bin/idemproxy validate", "ExecStart=/usr/bin/idemproxy serve", "ExecReload=/bin/kill -HUP $MAINPID",
		"ExecReload=/usr/bin/env CREDENTIALS_DIRECTORY=/run/credentials/%n /usr/bin/idemproxy validate",
		"Restart=always", "RestartSec=1s", "StartLimitIntervalSec=0", "Environment=IDEMPROXY_CONFIG=/etc/idemproxy/idemproxy.yaml",
	} {
		if !slices.Contains(lines, want+"\n") {
			t.Errorf("no line %s", want)
		}
	}
	if strings.Contains(unit, "\nRestartPreventExitStatus=") {
		t.Error("RestartPreventExitStatus is set, which could prevent a restart after a crash")
	}
	if !strings.Contains(read(t, "configs/reference.yaml"), "path: /var/lib/idemproxy/") {
		t.Error("the file store's default is not in the state directory")
	}

	duration := func(text, pattern string) time.Duration {
		found := regexp.MustCompile(pattern).FindStringSubmatch(text)
		if found == nil {
			t.Fatalf("no %s", pattern)
		}
		d, err := time.ParseDuration(found[1])
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	defaults := read(t, "configs/reference.yaml")
	needed := duration(defaults, `(?m)^  drain_delay: (\S+)`) + duration(defaults, `(?m)^  shutdown_grace: (\S+)`)
	if stop := duration(unit, `(?m)^TimeoutStopSec=(\S+)`); stop <= needed {
		t.Errorf("got TimeoutStopSec %v, want more than %v", stop, needed)
	}
}
