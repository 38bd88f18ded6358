//go:build linux

package docker

import (
	"crypto/rand"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/deploy/traffic"
	"idemproxy/test/support/testenv"
)

func (p *project) redeploy(services ...string) *exec.Cmd {
	return p.command("./redeploy.sh", services...)
}

func (p *project) testRedeploy(t *testing.T) { p.wantReplaced(t, "app") }

func (p *project) testRedeployProxies(t *testing.T) {
	earlier := p.savedLogs(t)
	p.wantReplaced(t, p.bothProxies()...)
	saved := slices.DeleteFunc(p.savedLogs(t), func(file string) bool { return slices.Contains(earlier, file) })
	if len(saved) != len(p.bothProxies()) {
		t.Errorf("got the new logs %q, want one per proxy", saved)
	}
	for _, file := range saved {
		info, err := os.Stat(file)
		check(t, err)
		if log := read(t, file); info.Mode() != 0o600 || !strings.Contains(log, `"msg":"serving"`) || !strings.Contains(log, `"msg":"stopped"`) {
			t.Errorf("%s: got mode %v, want a private file that reaches from the start to the stop:\n%s", file, info.Mode(), log)
		}
	}
}

// savedLogs returns the paths of the logs that redeploy.sh has saved.
func (p *project) savedLogs(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(p.dir, "logs", p.proxy+"-*.log"))
	check(t, err)
	return files
}

// wantReplaced checks that redeploy.sh replaces the services' containers without failing a request.
func (p *project) wantReplaced(t *testing.T, services ...string) {
	t.Helper()
	old := strings.Fields(p.compose(t, append([]string{"ps", "--quiet"}, services...)...))
	p.flawless(t, func() {
		out, err := p.redeploy(services...).CombinedOutput()
		if err != nil || strings.Count(string(out), "redeploy: paused") > 1 {
			t.Errorf("got %v, want success with at most one pause:\n%s", err, out)
		}
	})
	for _, id := range old {
		if strings.Contains(p.compose(t, "ps", "--all", "--quiet"), id) {
			t.Errorf("container %s was not replaced", id)
		}
	}
}

// wantRejected checks that cmd fails with message and leaves the service's container running.
func (p *project) wantRejected(t *testing.T, cmd *exec.Cmd, service, message string) {
	t.Helper()
	before := p.container(t, service)
	wantExit(t, cmd, 1, message)
	if p.container(t, service) != before {
		t.Errorf("%s was replaced", service)
	}
}

func withEnv(cmd *exec.Cmd, variables ...string) *exec.Cmd {
	cmd.Env = append(cmd.Env, variables...)
	return cmd
}

func TestRedeployFailsSafely(t *testing.T) {
	parallel(t)
	p := newProject(t, "compose.ha.yaml")
	p.useShop(t)
	p.up(t)
	t.Run("missing image", func(t *testing.T) {
		defer p.edit(t, p.files[0], "shop:1", "127.0.0.1:1/shop:2")()
		p.flawless(t, func() { p.wantRejected(t, p.redeploy("app"), "app", "could not be pulled") })
	})
	t.Run("changed key settings", func(t *testing.T) {
		defer p.edit(t, "config/idemproxy.yaml", `# (identity_header: X-Account)`, "$1")()
		p.flawless(t, func() { p.wantRejected(t, p.redeploy("idemproxy", "idemproxy-2"), "idemproxy", "identity_header") })
	})
	t.Run("log can't be saved", func(t *testing.T) {
		p.wantRejected(t, withEnv(p.redeploy("idemproxy"), "LOG_DIR=/dev/null/logs"), "idemproxy", "check LOG_DIR")
	})
	t.Run("slow request on one proxy", p.testRedeployWithSlowRequest)
	t.Run("script is killed", p.testRedeployKilled)
	t.Run("new proxy is never ready", func(t *testing.T) {
		undo := p.edit(t, p.files[0], "redis:6379", "redis:1")
		p.wantRejected(t, p.redeploy("idemproxy", "idemproxy-2"), "idemproxy-2", "did not become ready")
		p.wantRejected(t, p.redeploy("idemproxy-2"), "idemproxy-2", "no other instance")
		undo()
		p.testRedeployProxies(t)
	})
	t.Run("new application never listens", func(t *testing.T) {
		result := p.underLoad(t, func(*traffic.Load) {
			undo := p.edit(t, p.files[0], "BOOT_DELAY: 5s", "BOOT_DELAY: 1h")
			wantExit(t, withEnv(p.redeploy("app"), "PAUSE_LIMIT=20s"), 1, "was not ready before the pause ended")
			undo()
			run(t, withEnv(p.redeploy("app"), "READY_PATH=/health"))
		})
		if result.Completed != len(result.Keys) {
			t.Error("not every payment completed after the rollback")
		}
	})
}

// If one proxy can't finish its requests in time, the application is not replaced.
func (p *project) testRedeployWithSlowRequest(t *testing.T) {
	key := rand.Text()
	slow := make(chan traffic.Response, 1)
	go func() { slow <- traffic.Pay(t.Context(), client, p.url, key, 25*time.Second) }()
	testenv.Eventually(t, "the slow payment is running", func() bool { return p.provider.Charges(key) == 1 })
	p.wantRejected(t, withEnv(p.redeploy("app"), "PAUSE_LIMIT=2s"), "app", "not every proxy could be paused")
	if res := <-slow; res.Status != http.StatusCreated {
		t.Errorf("the slow payment got %v", res)
	}
}

// The proxies resume by themselves, but only once the new application is ready.
func (p *project) testRedeployKilled(t *testing.T) {
	p.flawless(t, func() {
		var output testenv.Output
		cmd := withEnv(p.redeploy("app"), "PAUSE_LIMIT=5m") // longer than the clients wait
		cmd.Stderr = &output
		check(t, cmd.Start())
		testenv.Eventually(t, "Compose is replacing the application", func() bool { return strings.Contains(output.String(), "Recreate") })
		check(t, cmd.Process.Signal(syscall.SIGKILL))
		_ = cmd.Wait() // returns when the script's children have exited too
	})
}
