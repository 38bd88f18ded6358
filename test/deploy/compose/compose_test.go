package compose

import (
	"context"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/types"
)

const (
	dockerDir  = "../../../deploy/docker/"
	configFile = "/etc/idemproxy/idemproxy.yaml" // the image's IDEMPROXY_CONFIG
)

// projects lists the compose files (-f) of each documented project that has two proxies.
var projects = map[string][]string{
	"redis":             {"compose.ha.yaml"},
	"postgres":          {"compose.postgres.yaml"},
	"redis observed":    {"compose.ha.yaml", "compose.observability.yaml"},
	"postgres observed": {"compose.postgres.yaml", "compose.observability.yaml"},
}

// load reads a project the way Docker Compose does but ignores the environment so that the tests
// catch any variable that has no default.
func load(t *testing.T, files []string) *types.Project {
	t.Helper()
	var paths []string
	for _, f := range files {
		paths = append(paths, dockerDir+f)
	}
	options, err := cli.NewProjectOptions(paths)
	if err != nil {
		t.Fatal(err)
	}
	project, err := options.LoadProject(context.Background())
	if err != nil {
		t.Fatal(err)
	}

	if len(project.Secrets) > 0 {
		dir := createSecrets(t)
		for name, secret := range project.Secrets {
			secret.File = filepath.Join(dir, strings.TrimPrefix(secret.File, project.WorkingDir))
			project.Secrets[name] = secret
		}
	}
	return project
}

// createSecrets runs a copy of create-secrets.sh, and returns the copy's directory.
func createSecrets(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	run(t, exec.Command("cp", dockerDir+"create-secrets.sh", dir))
	run(t, exec.Command(dir+"/create-secrets.sh"))
	return dir
}

func eachProject(t *testing.T, test func(t *testing.T, p *types.Project)) {
	for name, files := range projects {
		t.Run(name, func(t *testing.T) { test(t, load(t, files)) })
	}
}

// eachService runs test for every service except the application, which users replace.
func eachService(t *testing.T, test func(t *testing.T, p *types.Project, s types.ServiceConfig)) {
	eachProject(t, func(t *testing.T, p *types.Project) {
		for name, s := range p.Services {
			if name != "app" {
				t.Run(name, func(t *testing.T) { test(t, p, s) })
			}
		}
	})
}

// Every compose file must belong to a tested project and be mentioned in
// deploy/docker/README.md.
func TestEveryFileIsTestedAndDocumented(t *testing.T) {
	found, err := filepath.Glob(dockerDir + "compose*.yaml")
	if err != nil || len(found) == 0 {
		t.Fatal(found, err)
	}
	known := map[string]bool{"compose.single.yaml": true} // see TestOneProxyExample
	for _, files := range projects {
		for _, f := range files {
			known[f] = true
		}
	}
	document := read(t, dockerDir+"README.md")
	for _, f := range found {
		if name := filepath.Base(f); !known[name] || !strings.Contains(document, name) {
			t.Errorf("%s is in no tested project, or not in deploy/docker/README.md", name)
		}
	}
}

func TestProjectServices(t *testing.T) {
	want := map[string][]string{
		"redis":             {"app", "entry", "idemproxy", "idemproxy-2", "redis"},
		"postgres":          {"app", "entry", "idemproxy", "idemproxy-2", "postgres"},
		"redis observed":    {"app", "entry", "grafana", "idemproxy", "idemproxy-2", "prometheus", "redis"},
		"postgres observed": {"app", "entry", "grafana", "idemproxy", "idemproxy-2", "postgres", "prometheus"},
	}
	for name, files := range projects {
		p := load(t, files)
		if got := slices.Sorted(maps.Keys(p.Services)); !slices.Equal(got, want[name]) {
			t.Errorf("%s: got services %q, want %q", name, got, want[name])
		}
	}
}

// With a fixed name, the `up` of one copy would replace the containers of another. In the
// checkout, the directory's name is too common, so the file's command must name the project.
func TestProjectNames(t *testing.T) {
	for file, want := range map[string]string{
		"compose.single.yaml": "docker", "compose.ha.yaml": "docker", "compose.postgres.yaml": "docker", "legacy/compose.yaml": "legacy",
	} {
		if got := load(t, []string{file}).Name; got != want {
			t.Errorf("%s: got the project name %q, want %q", file, got, want)
		}
		if !regexp.MustCompile(`docker compose -p idemproxy-example\S* -f deploy/docker/` + file).MatchString(read(t, dockerDir+file)) {
			t.Errorf("%s shows no command that names its project", file)
		}
	}
}

func TestOneProxyExample(t *testing.T) {
	p := load(t, []string{"compose.single.yaml"})
	if got := slices.Sorted(maps.Keys(p.Services)); !slices.Equal(got, []string{"app", "idemproxy", "redis"}) {
		t.Errorf("got services %q, want app, idemproxy and redis", got)
	}
	proxy := p.Services["idemproxy"]
	if out := runProxy(t, p, proxy, "validate"); !strings.Contains(out, ": ok (1 route)") {
		t.Error(out)
	}
	grace := duration(t, regexp.MustCompile(`\n  shutdown_grace: (\w+)`).FindStringSubmatch(read(t, hostPath(p, proxy, configFile)))[1])
	if stop := time.Duration(*proxy.StopGracePeriod); stop <= grace {
		t.Errorf("stop_grace_period %v does not exceed shutdown_grace %v", stop, grace)
	}
}

// A copy of the files has no checkout to build from. With one proxy, `up -d` must stop the proxy
// before it replaces the application. With two, that would stop both.
func TestFilesWorkWithOrdinaryCommands(t *testing.T) {
	for _, file := range []string{"compose.single.yaml", "compose.ha.yaml", "compose.postgres.yaml", "legacy/compose.yaml"} {
		services := load(t, []string{file}).Services
		for name, s := range services {
			if s.Build != nil {
				t.Errorf("%s: %s is built from %s", file, name, s.Build.Context)
			}
		}
		_, hasSecond := services["idemproxy-2"]
		if deps := services["idemproxy"].DependsOn; (deps["app"].Restart || deps["shop"].Restart) == hasSecond {
			t.Errorf("%s: want restart: true only if there is one proxy", file)
		}
	}
}

func TestLeastPrivilege(t *testing.T) {
	eachService(t, func(t *testing.T, _ *types.Project, s types.ServiceConfig) {
		if !s.ReadOnly || s.Privileged {
			t.Error("the container is privileged or has a writable root file system")
		}
		if !slices.Equal(s.CapDrop, []string{"ALL"}) || len(s.CapAdd) > 0 {
			t.Errorf("capabilities: drops %q, adds %q", s.CapDrop, s.CapAdd)
		}
		if !slices.Equal(s.SecurityOpt, []string{"no-new-privileges=true"}) {
			t.Errorf("security_opt: %q", s.SecurityOpt)
		}
		if s.Restart != "unless-stopped" {
			t.Errorf("restart: %q", s.Restart)
		}
		if s.Pid != "" || s.Ipc != "" || s.NetworkMode != "" || s.UserNSMode != "" || len(s.Devices) > 0 || s.UseAPISocket {
			t.Error("the container shares a namespace, device or socket with the host")
		}
		// The idemproxy image sets its own user; the Dockerfile tests cover that setting.
		if own := s.Image == "idemproxy:local"; own != (s.User == "") || s.User == "root" || s.User == "0" {
			t.Errorf("%s runs as %q", s.Image, s.User)
		}
		if s.Logging == nil || s.Logging.Options["max-size"] == "" || s.Logging.Options["max-file"] == "" {
			t.Error("log rotation is not configured")
		}
		for _, v := range s.Volumes {
			if v.Type == types.VolumeTypeBind && !v.ReadOnly {
				t.Errorf("bind mount %s is writable", v.Source)
			}
		}
	})
}

// Every service has a health check and starts only after its dependencies are healthy. The
// exception is the application, which may have no health check.
func TestHealthAndOrder(t *testing.T) {
	deps := map[string][]string{
		"entry": {"idemproxy", "idemproxy-2"}, "prometheus": {"idemproxy", "idemproxy-2"}, "grafana": {"prometheus"},
		"idemproxy": {"app", "STORE"}, "idemproxy-2": {"app", "STORE"},
	}
	eachService(t, func(t *testing.T, p *types.Project, s types.ServiceConfig) {
		h := s.HealthCheck
		if h == nil || h.Disable || len(h.Test) < 2 || h.Test[0] != "CMD" || h.Interval == nil || h.Timeout == nil || h.Retries == nil || h.StartPeriod == nil {
			t.Fatalf("got health check %+v, want a CMD check with all timings set", h)
		}
		if s.Image == "idemproxy:local" && (h.Test[1] != "/idemproxy" || h.Test[2] != "healthcheck") {
			t.Errorf("got health check %q, want /idemproxy healthcheck", h.Test)
		}
		if strings.HasPrefix(s.Name, "idemproxy") && !slices.Contains(h.Test, "--ready") {
			t.Errorf("got health check %q, want --ready", h.Test)
		}
		var got []string
		for name, d := range s.DependsOn {
			got = append(got, name)
			if (d.Condition == types.ServiceConditionHealthy) == (name == "app") || !d.Required {
				t.Errorf("depends on %s with the wrong condition %s", name, d.Condition)
			}
		}
		want := slices.Clone(deps[s.Name])
		for i, name := range want {
			if name == "STORE" {
				want[i] = store(p)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("got dependencies %q, want %q", got, want)
		}
	})
}

func store(p *types.Project) string {
	if _, ok := p.Services["postgres"]; ok {
		return "postgres"
	}
	return "redis"
}

// Clients can reach only the load balancer. The load balancer can reach the proxies, but not the
// upstream or the store.
func TestNetworkIsolation(t *testing.T) {
	ports := map[string]uint32{"entry": 8080, "prometheus": 9090, "grafana": 3000}
	networks := map[string][]string{
		"entry": {"edge"}, "prometheus": {"edge"}, "grafana": {"edge"},
		"idemproxy": {"default", "edge", "store"}, "idemproxy-2": {"default", "edge", "store"},
		"redis": {"store"}, "postgres": {"store"},
	}
	eachService(t, func(t *testing.T, p *types.Project, s types.ServiceConfig) {
		if port, ok := ports[s.Name]; !ok && len(s.Ports) > 0 || ok && (len(s.Ports) != 1 || s.Ports[0].HostIP != "127.0.0.1" || s.Ports[0].Target != port) {
			t.Errorf("ports: %+v", s.Ports)
		}
		if got := slices.Sorted(maps.Keys(s.Networks)); !slices.Equal(got, networks[s.Name]) {
			t.Errorf("got networks %q, want %q", got, networks[s.Name])
		}
		for name := range s.Networks {
			if p.Networks[name].Internal != (name == "store") {
				t.Errorf("network %s: internal is %v", name, p.Networks[name].Internal)
			}
		}
	})
}

// Stateful services keep their data in named volumes. Other services have no named volumes.
func TestPersistentVolumes(t *testing.T) {
	want := map[string]string{"redis": "/data", "postgres": "/var/lib/postgresql/data", "prometheus": "/prometheus", "grafana": "/var/lib/grafana"}
	eachService(t, func(t *testing.T, p *types.Project, s types.ServiceConfig) {
		var targets []string
		for _, v := range s.Volumes {
			if v.Type == types.VolumeTypeVolume {
				targets = append(targets, v.Target)
				if v.Source == "" || p.Volumes[v.Source].Name == "" {
					t.Errorf("the volume at %s has no name", v.Target)
				}
			}
		}
		if got := strings.Join(targets, " "); got != want[s.Name] {
			t.Errorf("got volumes %q, want %q", got, want[s.Name])
		}
	})
}

// Every mounted file must exist, because Docker would silently create a directory in place of a
// missing one.
func TestMountedFilesExist(t *testing.T) {
	eachService(t, func(t *testing.T, p *types.Project, s types.ServiceConfig) {
		for _, v := range s.Volumes {
			if v.Type == types.VolumeTypeBind {
				checkReadable(t, v.Source)
			}
		}
		for _, secret := range s.Secrets {
			checkReadable(t, p.Secrets[secret.Source].File)
		}
	})
}

// checkReadable checks that path is a non-empty file or a directory that any container user can
// read.
func checkReadable(t *testing.T, path string) {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil || info.Size() == 0 {
		t.Errorf("%s is missing or empty: %v", path, err)
	} else if info.Mode().Perm()&0o444 != 0o444 {
		t.Errorf("%s is not world-readable: %v", path, info.Mode())
	}
}

func TestImagesHaveVersions(t *testing.T) {
	version := regexp.MustCompile(`^[a-z0-9._/-]+:(v?\d[\w.-]*|local)$`)
	eachService(t, func(t *testing.T, _ *types.Project, s types.ServiceConfig) {
		if !version.MatchString(s.Image) {
			t.Errorf("image %q has no version", s.Image)
		}
	})
}

func TestStoresAreDurable(t *testing.T) {
	for file, service := range map[string]string{"compose.single.yaml": "redis", "compose.ha.yaml": "redis", "legacy/compose.yaml": "idemproxy-redis"} {
		redis := strings.Join(load(t, []string{file}).Services[service].Command, " ")
		for _, want := range []string{"--maxmemory-policy noeviction", "--appendonly yes", "--appendfsync always"} {
			if !strings.Contains(redis, want) {
				t.Errorf("%s: no %q in: %s", file, want, redis)
			}
		}
	}
	postgres := load(t, projects["postgres"]).Services["postgres"]
	if text := strings.Join(postgres.Command, " "); strings.Contains(text, "fsync") || strings.Contains(text, "synchronous_commit") {
		t.Errorf("the command overrides PostgreSQL's durability defaults: %s", text)
	}
	var given []string
	for name, value := range postgres.Environment {
		if strings.Contains(name, "PASSWORD") && value != nil {
			given = append(given, name+"="+*value)
		}
	}
	if !slices.Equal(given, []string{"POSTGRES_PASSWORD_FILE=/run/secrets/postgres-password"}) {
		t.Errorf("the password comes from %q", given)
	}
}

func TestSecretsAreCreatedAndPrivate(t *testing.T) {
	if shipped := run(t, exec.Command("git", "ls-files", dockerDir+"secrets")); shipped != "" {
		t.Errorf("the repository has secrets:\n%s", shipped)
	}

	dir := createSecrets(t)
	if info, err := os.Stat(dir + "/secrets"); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("got %v, %v, want a private directory", info, err)
	}
	run(t, exec.Command("git", "init", dir))
	run(t, exec.Command("git", "-C", dir, "check-ignore", "secrets/postgres-password"))
	password := strings.TrimSpace(read(t, dir+"/secrets/postgres-password"))
	if url := read(t, dir+"/secrets/postgres-url"); !strings.Contains(url, ":"+password+"@postgres:5432/idemproxy") {
		t.Error("postgres-url and postgres-password have different passwords")
	}
}

func TestProxiesDifferOnlyInName(t *testing.T) {
	eachProject(t, func(t *testing.T, p *types.Project) {
		one, two := p.Services["idemproxy"], p.Services["idemproxy-2"]
		if one.Hostname != "idemproxy" || two.Hostname != "idemproxy-2" {
			t.Errorf("got hostnames %q and %q, want idemproxy and idemproxy-2", one.Hostname, two.Hostname)
		}
		one.Name, two.Name, one.Hostname, two.Hostname = "", "", "", ""
		if !reflect.DeepEqual(one, two) {
			t.Errorf("the proxies differ:\n%+v\n%+v", one, two)
		}
	})
}

func read(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func duration(t *testing.T, text string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatal(err)
	}
	return d
}
