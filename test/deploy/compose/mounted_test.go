package compose

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/compose-spec/compose-go/v2/types"
	"sigs.k8s.io/yaml"

	"idemproxy/test/support/testenv"
)

// These tests validate each mounted file with the program that reads it.

func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
	}
	return string(out)
}

// hostPath returns the host file that is mounted at target, or "" if there is none.
func hostPath(p *types.Project, s types.ServiceConfig, target string) string {
	for _, v := range s.Volumes {
		if rest, ok := strings.CutPrefix(target, v.Target); ok {
			return v.Source + rest
		}
	}
	for _, secret := range s.Secrets {
		if "/run/secrets/"+secret.Source == target {
			return p.Secrets[secret.Source].File
		}
	}
	return ""
}

// runProxy runs idemproxy with the service's environment, replacing container paths with host
// paths.
func runProxy(t *testing.T, p *types.Project, s types.ServiceConfig, args ...string) string {
	t.Helper()
	cmd := testenv.Command(testenv.RequireBinary(t), args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "IDEMPROXY_CONFIG=" + hostPath(p, s, configFile)}
	for name, value := range s.Environment {
		text := *value
		if strings.HasPrefix(text, "/") {
			if text = hostPath(p, s, text); text == "" {
				t.Fatalf("%s=%s: nothing is mounted there", name, *value)
			}
		}
		cmd.Env = append(cmd.Env, name+"="+text)
	}
	return run(t, cmd)
}

func eachProxy(t *testing.T, test func(t *testing.T, p *types.Project, s types.ServiceConfig)) {
	eachProject(t, func(t *testing.T, p *types.Project) {
		for _, name := range []string{"idemproxy", "idemproxy-2"} {
			test(t, p, p.Services[name])
		}
	})
}

func TestProxyConfigIsValid(t *testing.T) {
	eachProxy(t, func(t *testing.T, p *types.Project, s types.ServiceConfig) {
		out := runProxy(t, p, s, "validate")
		if !strings.Contains(out, ": ok (1 route)") {
			t.Error(out)
		}
		out = runProxy(t, p, s, "explain", "POST", "/payments", "-H", "Idempotency-Key: order-1")
		if !strings.Contains(out, "POST /payments: route default") || strings.Contains(out, "postgres://idemproxy:") {
			t.Error(out)
		}
		if url := *s.Environment["IDEMPROXY_UPSTREAM_URL"]; url != "http://app:3000" {
			t.Errorf("upstream: %s", url)
		}
		if kind := *s.Environment["IDEMPROXY_STORE_TYPE"]; kind != store(p) {
			t.Errorf("store: %s", kind)
		}
	})
}

// Shutdown timeouts must let in-flight requests finish, and HAProxy must detect a draining proxy
// before drain_delay elapses.
func TestTimeoutsAreConsistent(t *testing.T) {
	var config struct {
		Server struct {
			OutageTimeout string `json:"outage_timeout"`
			ShutdownGrace string `json:"shutdown_grace"`
		} `json:"server"`
		Upstream struct {
			ResponseTimeout string `json:"response_timeout"`
			HealthPath      string `json:"health_path"`
		} `json:"upstream"`
		Store  any `json:"store"`
		Routes any `json:"routes"`
	}
	if err := yaml.UnmarshalStrict([]byte(read(t, dockerDir+"config/idemproxy.yaml")), &config); err != nil {
		t.Fatal(err)
	}
	drain := duration(t, *load(t, projects["redis"]).Services["idemproxy"].Environment["IDEMPROXY_SERVER_DRAIN_DELAY"])
	grace := duration(t, config.Server.ShutdownGrace)
	response := duration(t, config.Upstream.ResponseTimeout)
	if grace <= response {
		t.Errorf("shutdown_grace %v does not exceed response_timeout %v", grace, response)
	}

	haproxy := read(t, dockerDir+"haproxy/haproxy.cfg")
	entry := func(setting string) time.Duration {
		m := regexp.MustCompile(`(?m)^\s+` + setting + `\s+(\d+m?s)\b`).FindStringSubmatch(haproxy)
		if m == nil {
			t.Fatalf("haproxy.cfg has no %s", setting)
		}
		return duration(t, m[1])
	}
	checks := regexp.MustCompile(`inter (\d+m?s) fastinter (\d+m?s) fall (\d+)`).FindStringSubmatch(haproxy)
	if len(checks) != 4 || checks[3] != "2" {
		t.Fatalf("got health check settings %q, want inter, fastinter and fall 2", checks)
	}
	// HAProxy marks a proxy as down after two failed health checks. In the worst case, the first
	// check starts after the "inter" interval and the second after the "fastinter" interval, and
	// both checks time out.
	noticed := duration(t, checks[1]) + duration(t, checks[2]) + 2*entry("timeout check")
	if drain <= noticed {
		t.Errorf("drain_delay is %v, but HAProxy may need %v to notice", drain, noticed)
	}
	// A guarded request can take body_timeout (30s by default), a pause, outage_timeout during an
	// outage, and response_timeout.
	outage := duration(t, config.Server.OutageTimeout)
	pause := duration(t, regexp.MustCompile(`PAUSE_LIMIT:-(\w+)`).FindStringSubmatch(read(t, dockerDir+"redeploy.sh"))[1])
	if timeout, longest := entry("timeout server"), 30*time.Second+pause+outage+response; timeout < longest {
		t.Errorf("HAProxy's timeout server is %v, but a request may take %v", timeout, longest)
	}

	eachService(t, func(t *testing.T, _ *types.Project, s types.ServiceConfig) {
		if s.StopGracePeriod == nil {
			t.Fatal("stop_grace_period is not set, so Docker kills the container after 10s")
		}
		stop := time.Duration(*s.StopGracePeriod)
		switch {
		case strings.HasPrefix(s.Name, "idemproxy") && stop < drain+grace:
			t.Errorf("got stop_grace_period %v, want at least %v", stop, drain+grace)
		case s.Name == "entry" && (s.StopSignal != "SIGUSR1" || stop <= entry("hard-stop-after") || entry("hard-stop-after") <= response):
			t.Errorf("inconsistent shutdown settings: stop_signal %s, stop_grace_period %v, hard-stop-after %v, response_timeout %v", s.StopSignal, stop, entry("hard-stop-after"), response)
		case s.Name == "postgres" && s.StopSignal != "SIGINT":
			t.Error("want stop_signal SIGINT: on SIGTERM, PostgreSQL waits for the proxies to disconnect")
		}
	})
}

func TestHAProxyConfigIsValid(t *testing.T) {
	file := filepath.Join(t.TempDir(), "haproxy.cfg")
	// Replace the container names, which don't resolve here and would cause warnings.
	text := regexp.MustCompile(`"\$\{PROXY\S*"`).ReplaceAllString(read(t, dockerDir+"haproxy/haproxy.cfg"), "127.0.0.1:8080")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, exec.Command(testenv.RequireProgram(t, "haproxy"), "-c", "-dW", "-f", file)) // -dW treats warnings as errors
	eachProject(t, func(t *testing.T, p *types.Project) {
		entry := p.Services["entry"]
		if hostPath(p, entry, "/usr/local/etc/haproxy/haproxy.cfg") == "" || len(entry.Command) > 0 {
			t.Errorf("got volumes %+v, want the default command and haproxy.cfg at its default path", entry.Volumes)
		}
	})
}

// copyMounts copies a service's bind mounts to their target paths under a temporary directory and
// returns that directory.
func copyMounts(t *testing.T, s types.ServiceConfig) string {
	t.Helper()
	root := t.TempDir()
	for _, v := range s.Volumes {
		if v.Type != types.VolumeTypeBind {
			continue
		}
		file := filepath.Join(root, v.Target)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(read(t, v.Source)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestPrometheusConfigIsValid(t *testing.T) {
	s := load(t, projects["redis observed"]).Services["prometheus"]
	root := copyMounts(t, s)
	if !slices.Contains(s.Command, "--config.file=/etc/prometheus/prometheus.yml") {
		t.Errorf("command: %q", s.Command)
	}
	out := run(t, exec.Command(testenv.RequireProgram(t, "promtool"), "check", "config", root+"/etc/prometheus/prometheus.yml"))
	if !strings.Contains(out, "SUCCESS: 1 rule files found") {
		t.Error(out)
	}
	var config struct {
		ScrapeConfigs []struct {
			JobName       string                       `json:"job_name"`
			StaticConfigs []struct{ Targets []string } `json:"static_configs"`
		} `json:"scrape_configs"`
	}
	if err := yaml.Unmarshal([]byte(read(t, dockerDir+"prometheus.yml")), &config); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(config.ScrapeConfigs); got != "[{idemproxy [{[idemproxy:9090 idemproxy-2:9090]}]}]" {
		t.Errorf("got scrape configs %s, want both proxies", got)
	}
}

// Grafana silently ignores unknown fields, so this test decodes the provisioning files strictly,
// into structs that have only documented fields.
func TestGrafanaIsProvisioned(t *testing.T) {
	p := load(t, projects["redis observed"])
	s := p.Services["grafana"]
	root := copyMounts(t, s)
	var sources struct {
		APIVersion  int `json:"apiVersion"`
		Datasources []struct {
			Name, UID, Type, Access, URL string
			IsDefault                    bool           `json:"isDefault"`
			JSONData                     map[string]any `json:"jsonData"`
		} `json:"datasources"`
	}
	provisioned := func(file string, into any) {
		t.Helper()
		if err := yaml.UnmarshalStrict([]byte(read(t, root+"/etc/grafana/provisioning/"+file)), into); err != nil {
			t.Fatal(err)
		}
	}
	provisioned("datasources/idemproxy.yaml", &sources)
	if len(sources.Datasources) != 1 || sources.APIVersion != 1 {
		t.Fatalf("%+v", sources)
	}
	if d := sources.Datasources[0]; d.Type != "prometheus" || d.URL != "http://prometheus:9090" || !d.IsDefault {
		t.Errorf("%+v", d)
	}
	var dashboards struct {
		APIVersion int `json:"apiVersion"`
		Providers  []struct {
			Name, Type     string
			AllowUIUpdates bool `json:"allowUiUpdates"`
			Options        struct{ Path string }
		}
	}
	provisioned("dashboards/idemproxy.yaml", &dashboards)
	if len(dashboards.Providers) != 1 || dashboards.APIVersion != 1 || dashboards.Providers[0].Type != "file" {
		t.Fatalf("%+v", dashboards)
	}
	var dashboard struct{ UID, Title string }
	file := filepath.Join(root, dashboards.Providers[0].Options.Path, "idemproxy.json")
	if err := yaml.Unmarshal([]byte(read(t, file)), &dashboard); err != nil || dashboard.UID != "idemproxy" {
		t.Errorf("got dashboard %+v, %v, want UID idemproxy", dashboard, err)
	}
}
