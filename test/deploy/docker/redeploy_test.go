//go:build linux

package docker

import (
	"cmp"
	"crypto/rand"
	"fmt"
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
	cmd := p.command("./redeploy.sh", services...)
	if p.proxies != "" {
		return withEnv(cmd, "PROXIES="+p.proxies)
	}
	return cmd
}

func (p *project) testRedeploy(t *testing.T) {
	p.wantReplaced(t, "app")
	wantOwnPayments(t, p)
}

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
		defer p.edit(t, "compose.yaml", "shop:1", "127.0.0.1:1/shop:2")()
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
	t.Run("new proxy can't reach the store", func(t *testing.T) {
		defer p.edit(t, "compose.yaml", "redis:6379", "redis:1")()
		p.wantRejected(t, p.redeploy("idemproxy"), "idemproxy", "the store failed")
	})
	t.Run("new proxy is never ready", func(t *testing.T) {
		undo := p.edit(t, "compose.yaml", "pull_policy: never", "command: [serve, --admin-listen=:9099]\n  $0") // hides it from health checks
		p.wantRejected(t, p.redeploy("idemproxy", "idemproxy-2"), "idemproxy-2", "did not become ready")
		p.wantRejected(t, p.redeploy("idemproxy-2"), "idemproxy-2", "no other instance")
		undo()
		p.testRedeployProxies(t)
	})
	t.Run("new application never listens", func(t *testing.T) {
		result := p.underLoad(t, func(*traffic.Load) {
			undo := p.edit(t, "compose.yaml", "BOOT_DELAY: 5s", "BOOT_DELAY: 1h")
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

// Compose doesn't remember -f or --env-file, so the script must not deploy without those files. In
// each case, the files with which the service is started set its STAGE to production.
func TestRedeployKeepsDefinition(t *testing.T) {
	parallel(t)
	p := newUserProject(t, shapes["published port"])
	p.paste(t)
	publishProxy(t, p)
	p.merge(t, `services: {app: {environment: {BOOT_DELAY: 0s, STAGE: "${STAGE:-test}"}}}`)
	p.up(t)
	const (
		production = `echo 'services: {app: {environment: {STAGE: production}}}' >`
		variable   = `echo STAGE=production >`
		// Even root can't read a file that is missing.
		unreadable = `echo 'services: {app: {environment: {STAGE: production}}, redis: {env_file: missing.env}}' >`
	)
	for _, c := range []struct {
		name, setup, flags string
		afterStart         string
		needs              string // the assignment without which the script changes nothing
	}{
		{name: "second file", setup: production + "compose.prod.yaml", flags: "-f compose.yaml -f compose.prod.yaml", needs: "COMPOSE_FILE=compose.yaml:compose.prod.yaml"},
		{name: "second directory", setup: production + "prod/compose.yaml", flags: "-f compose.yaml -f prod/compose.yaml", needs: "COMPOSE_FILE=compose.yaml:prod/compose.yaml"},
		{name: "env file", setup: variable + "prod/.env", flags: "--env-file prod/.env", needs: "COMPOSE_ENV_FILES=prod/.env"},
		{
			name: "env file that only .env names", setup: variable + "prod.env; echo COMPOSE_ENV_FILES=prod.env >.env",
			flags: "--env-file prod.env", needs: "COMPOSE_ENV_FILES=prod.env",
		},
		{
			name: "another service's unreadable env_file", setup: unreadable + "prod.yaml",
			flags: "-f compose.yaml -f prod.yaml", needs: "COMPOSE_FILE=compose.yaml:prod.yaml",
		},

		{name: "unreadable env_file, and files named in .env", setup: unreadable + "prod.yaml; echo COMPOSE_FILE=compose.yaml:prod.yaml >.env"},
		{name: "linked file", setup: "mv compose.yaml prod; ln -s prod/compose.yaml .; " + variable + ".env"},
		{name: "old file name", setup: "mv compose.yaml docker-compose.yml; " + production + "docker-compose.override.yml"},
		{name: "new override file", afterStart: production + "compose.override.yaml"},
		{name: "include", setup: "mv compose.yaml base.yaml; echo 'include: [base.yaml]' >compose.yaml; " + variable + ".env"},
		{name: "default env file", setup: variable + ".env", flags: "--env-file .env"},
		{name: "files named in .env", setup: production + "prod.yaml; echo COMPOSE_FILE=compose.yaml:prod.yaml >.env"},
		{
			name: "one-off container", setup: variable + ".env; " + production + "job.yaml",
			afterStart: "docker compose -f compose.yaml -f job.yaml run --detach --no-deps app",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			// The service is started in one release's directory, and deployed from the next one's.
			first := p.nextRelease(t)
			run(t, first.shell("mkdir prod; "+cmp.Or(c.setup, ":")))
			run(t, first.shell("docker compose "+c.flags+" up --detach --no-deps --force-recreate app; "+cmp.Or(c.afterStart, ":")))
			second := first.nextRelease(t)

			if c.needs != "" {
				name, _, _ := strings.Cut(c.needs, "=")
				second.wantRejected(t, second.redeploy("app"), "app", "set "+name+" to")
			}
			before := p.container(t, "app")
			run(t, second.shell(c.needs+" ./redeploy.sh app"))
			after := p.container(t, "app")
			if env := docker(t, "inspect", "--format", "{{.Config.Env}}", after); after == before || !strings.Contains(env, "STAGE=production") {
				t.Errorf("got the container %s with %s, want a new one for production", after, env)
			}
		})
	}
}

// With --project-directory, the relative path of a volume doesn't start at the Compose file.
func TestRedeployKeepsProjectDirectory(t *testing.T) {
	parallel(t)
	p := newUserProject(t, shapes["published port"])
	p.paste(t)
	publishProxy(t, p)
	p.merge(t, fmt.Sprintf(`{name: %s, services: {app: {volumes: ["./db:/db"]}}}`, filepath.Base(p.dir)))
	run(t, p.shell("mkdir db deploy && mv compose.yaml deploy && docker compose -f deploy/compose.yaml --project-directory . up --detach --wait"))
	p.awaitApplication(t)
	container := func(format string) string {
		return docker(t, "inspect", "--format", format, filepath.Base(p.dir)+"-app-1")
	}
	const id, database = "{{.Id}}", "{{(index .Mounts 0).Source}}"
	oldID, oldDatabase := container(id), container(database)

	for _, command := range []string{"COMPOSE_FILE=deploy/compose.yaml ./redeploy.sh app", "cd deploy && ../redeploy.sh app"} {
		wantExit(t, p.shell(command), 1, "--project-directory")
		if container(id) != oldID {
			t.Fatalf("%s replaced app, whose database is now in %s", command, container(database))
		}
	}

	run(t, p.shell("ln -s deploy/compose.yaml prod.yaml"))
	for range 2 { // the second deploy replaces a container that was started through the link
		run(t, withEnv(p.redeploy("app"), "COMPOSE_FILE=prod.yaml"))
		if container(id) == oldID || container(database) != oldDatabase {
			t.Errorf("got the database %s, want a new container with %s", container(database), oldDatabase)
		}
		oldID = container(id)
	}
}

// Compose doesn't remember --scale. The project has one proxy, whose instances need no PROXIES.
func TestRedeployKeepsReplicas(t *testing.T) {
	parallel(t)
	p := newUserProject(t, shapes["published port"])
	p.paste(t)
	p.merge(t, `services: {app: {ports: null, environment: {BOOT_DELAY: 0s}}, app-idemproxy-10: {extends: app-idemproxy}}`)
	p.edit(t, p.rules(), "drain_delay: 5s", "drain_delay: 0s")
	p.compose(t, "up", "--detach", "--wait", "--scale", "app=3", "--scale", p.proxy+"=2")
	wantReplicas := func(t *testing.T, service string, want int) {
		t.Helper()
		before := strings.Fields(p.container(t, service))
		run(t, p.redeploy(service))
		after := strings.Fields(p.container(t, service))
		if len(after) != want || slices.ContainsFunc(after, func(id string) bool { return slices.Contains(before, id) }) {
			t.Errorf("got the containers %q after %q, want %d new ones", after, before, want)
		}
	}

	t.Run("application", func(t *testing.T) { wantReplicas(t, "app", 3) })
	t.Run("proxy", func(t *testing.T) { wantReplicas(t, p.proxy, 2) })
	t.Run("stopped replica and one-off container", func(t *testing.T) {
		p.compose(t, "run", "--detach", "--no-deps", "app")
		docker(t, "kill", strings.Fields(p.container(t, "app"))[0])
		wantReplicas(t, "app", 3)
	})
	for _, c := range []struct {
		definition string
		want       int
	}{{"scale: 4", 4}, {"scale: null, deploy: {replicas: 5}", 5}, {"deploy: {replicas: 2}", 5}} {
		t.Run(c.definition, func(t *testing.T) {
			p.merge(t, "services: {app: {"+c.definition+"}}")
			wantReplicas(t, "app", c.want)
		})
	}
	t.Run("another service's unreadable env_file", func(t *testing.T) {
		p.merge(t, "services: {redis: {env_file: missing.env}}")
		wantReplicas(t, "app", 5)
	})
}

// Compose creates a container before it removes the old one, so an interrupted deploy leaves both.
func TestRedeployAfterInterruptionAddsNoReplica(t *testing.T) {
	parallel(t)
	p := newUserProject(t, shapes["published port"])
	p.paste(t)
	publishProxy(t, p)
	p.merge(t, `services: {app: {environment: {BOOT_DELAY: 0s}, stop_signal: SIGCONT, stop_grace_period: 1m}}`) // slow to stop
	p.up(t)
	old := p.container(t, "app")
	count := func() int { return len(strings.Fields(p.compose(t, "ps", "--all", "--quiet", "app"))) }

	p.merge(t, `services: {app: {stop_signal: null, stop_grace_period: null}}`)
	deploy := p.command("docker", "compose", "up", "--detach", "--no-deps", "app")
	deploy.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	check(t, deploy.Start())
	testenv.Eventually(t, "Compose has created the new container", func() bool { return count() == 2 })
	check(t, syscall.Kill(-deploy.Process.Pid, syscall.SIGKILL))
	_ = deploy.Wait() // reports the signal
	docker(t, "kill", old)

	run(t, p.redeploy("app"))
	if n := count(); n != 1 {
		t.Errorf("got %d containers, want 1", n)
	}
}

// nextRelease copies the project's files to a new directory with the same name.
func (p *project) nextRelease(t *testing.T) *project {
	t.Helper()
	next := *p
	next.dir = filepath.Join(t.TempDir(), filepath.Base(p.dir))
	run(t, exec.Command("cp", "-a", p.dir, next.dir))
	return &next
}

// The service "app" calls "billing" through billing's proxy. If both proxies are paused, a running
// payment blocks on that call and can't finish. Each payment waits two seconds before the call, so
// that the pause always catches some payments in this state.
func TestRedeployServiceThatCallsAnother(t *testing.T) {
	parallel(t)
	s := shapes["published port"]
	p := newUserProject(t, s)
	p.paste(t)
	s.adopt(t, p)
	billing := *p
	billing.service, billing.proxy = "billing", "billing-idemproxy"
	p.merge(t, fmt.Sprintf(`services: {billing: {image: "shop:1", environment: {LISTEN: ":3000", PROVIDER_URL: %q}},
  app: {environment: {CHARGE_DELAY: 2s, PROVIDER_URL: "http://billing-idemproxy-local:8080/payments"}}}`, p.provider.URL))
	billing.paste(t)
	p.addSecondInstance(t, s)

	command := find(t, read(t, root+"/docs/"+string(reference)), "PROXIES=[^`]*")
	p.flawless(t, func() {
		for _, service := range []string{"billing", "app"} {
			p.wantRejected(t, p.redeploy(service), service, "several proxies (app-idemproxy billing-idemproxy)")
		}
		p.wantRejected(t, withEnv(p.redeploy("app"), "PROXIES=app-idemproxy billing-idemproxy", "PAUSE_LIMIT=10s"), "app", "no proxy that app calls")
		for _, wrong := range []string{"app", "app-idemproxy biling-idemproxy"} {
			p.wantRejected(t, withEnv(p.redeploy("app"), "PROXIES="+wrong), "app", "not a running proxy")
		}
		for _, service := range []*project{p, &billing} {
			before := p.container(t, service.service)
			run(t, p.shell(service.adapt(command)))
			if p.container(t, service.service) == before {
				t.Errorf("%s was not replaced", service.service)
			}
		}
		wantExit(t, withEnv(p.redeploy("app"), "PROXIES=app-idemproxy app-idemproxy-2"), 0, "replaced app")
	})
}
