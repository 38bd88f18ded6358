package image

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/testenv"
)

func TestVersion(t *testing.T) {
	c := start(t, confinement{}, "version")
	if code := c.wait(); code != 0 || !strings.Contains(c.output.String(), buildArgs["VERSION"]) {
		t.Errorf("exit code %d, %q", code, c.output.String())
	}
}

func TestImageHasNoShell(t *testing.T) {
	for _, program := range []string{"/bin/sh", "/bin/busybox", "/usr/bin/env"} {
		if c := start(t, confinement{Args: []string{program}}, "-c", "exit 0"); c.wait() != 125 {
			t.Errorf("%s runs: %s", program, c.output.String())
		}
	}
}

// TestReadOnly verifies that the file store reports a read-only file system error when no volume is
// mounted.
func TestReadOnly(t *testing.T) {
	c := start(t, confinement{Env: []string{"IDEMPROXY_UPSTREAM_URL=http://127.0.0.1:3000", "IDEMPROXY_STORE_TYPE=file"}})
	if code := c.wait(); code != 1 || !strings.Contains(c.output.String(), "read-only file system") {
		t.Errorf("a file store without a volume: exit code %d, %q", code, c.output.String())
	}
}

// TestDefaults runs the image like `docker run -e IDEMPROXY_UPSTREAM_URL=…`, with its default
// ports, configuration, and health check, in a separate network namespace.
func TestDefaults(t *testing.T) {
	c := start(t, confinement{})
	if code := c.wait(); code != 2 || !strings.Contains(c.output.String(), "upstream.url") {
		t.Errorf("without an upstream: exit code %d, %q", code, c.output.String())
	}

	health := configuration(t).Healthcheck.Test[1:]
	api := start(t, confinement{Loopback: true}, "demo", "--api", "127.0.0.1:3000")
	inside := func(command ...string) (int, string) {
		c := start(t, confinement{Network: api.cmd.Process.Pid, Args: command[:1]}, command[1:]...)
		return c.wait(), c.output.String()
	}
	healthy := func() bool { code, _ := inside(health...); return code == 0 }
	api.eventually("the sample API responds", func() bool {
		code, _ := inside("/idemproxy", "healthcheck", "--url", "http://127.0.0.1:3000/payments")
		return code == 0
	})
	if code, output := inside(health...); code != 1 {
		t.Errorf("health check before startup: got exit code %d, %q, want 1", code, output)
	}
	for _, tt := range []struct{ env, args []string }{
		{env: []string{"IDEMPROXY_UPSTREAM_URL=http://127.0.0.1:3000"}},
		{args: []string{"serve", "--upstream", "http://127.0.0.1:3000"}},
	} {
		proxy := start(t, confinement{Network: api.cmd.Process.Pid, Env: tt.env}, tt.args...)
		proxy.eventually("the proxy is healthy", healthy)
		if code, output := inside("/idemproxy", "healthcheck", "--url", "http://127.0.0.1:8080/payments"); code != 0 {
			t.Errorf("%v: the sample API is not reachable through port 8080: %s", tt, output)
		}
		checkConfined(t, proxy)
		proxy.stop()
	}
	api.stop()
}

// checkConfined uses /proc to verify that the container's process is unprivileged, runs as PID 1,
// and has a read-only root file system.
func checkConfined(t *testing.T, c *container) {
	t.Helper()
	for name, want := range map[string]string{
		"Uid": "65532 65532 65532 65532", "Gid": "65532 65532 65532 65532", "Groups": "",
		"CapInh": "0", "CapPrm": "0", "CapEff": "0", "CapBnd": "0", "CapAmb": "0", "NoNewPrivs": "1",
	} {
		got := c.status(name)
		if strings.HasPrefix(name, "Cap") && strings.Trim(got, "0") == "" {
			got = "0"
		}
		if got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if fields := strings.Fields(c.status("NSpid")); fields[len(fields)-1] != "1" {
		t.Errorf("got PIDs %v, want 1 in the container, where signal handling differs", fields)
	}
	mounts, err := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", c.cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	if !regexp.MustCompile(`(?m)^\d+ \d+ \S+ \S+ / ro,\S* `).Match(mounts) {
		t.Errorf("the root file system is writable:\n%s", mounts)
	}
}

// TestStores runs the image with each store, using a mounted configuration file.
func TestStores(t *testing.T) {
	stores := map[string]func(t *testing.T) (settings, state string){
		"memory": func(*testing.T) (string, string) { return "", "" },
		"file":   func(t *testing.T) (string, string) { return "", volume(t) },
		"redis": func(t *testing.T) (string, string) {
			return fmt.Sprintf(", redis: {url: %q}", testenv.StartRedis(t).URL()+"/0"), ""
		},
		"postgres": func(t *testing.T) (string, string) {
			return fmt.Sprintf(", postgres: {url: %q}", testenv.StartPostgres(t).URL()), ""
		},
	}
	for name, prepare := range stores {
		t.Run(name, func(t *testing.T) {
			requireRoot(t)
			settings, state := prepare(t)
			listen, admin, upstream := testenv.FreeAddr(), testenv.FreeAddr(), testenv.FreeAddr()
			file := filepath.Join(volume(t), "idemproxy.yaml")
			text := fmt.Sprintf(`server: {listen: %q}
admin: {listen: %q}
upstream: {url: "http://%s"}
store: {type: %s%s}
routes: [{name: payments, path: /payments}]
`, listen, admin, upstream, name, settings)
			if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
			api := start(t, confinement{}, "demo", "--api", upstream)
			api.eventually("the sample API responds", responds("http://"+upstream+"/payments"))
			serve := func() *container {
				c := start(t, confinement{Config: file, State: state})
				c.eventually("the proxy is ready", responds("http://"+admin+"/readyz"))
				return c
			}
			proxy := serve()
			if health := start(t, confinement{Config: file}, configuration(t).Healthcheck.Test[2:]...); health.wait() != 0 {
				t.Errorf("not healthy: %s", health.output.String())
			}
			first, replayed := pay(t, listen)
			second, again := pay(t, listen)
			if replayed || !again || first != second {
				t.Errorf("first %q (a replay: %v), then %q (a replay: %v)", first, replayed, second, again)
			}
			checkConfined(t, proxy)
			proxy.stop()
			if name != "memory" { // records must survive a restart
				proxy = serve()
				if third, again := pay(t, listen); third != first || !again {
					t.Errorf("after a restart %q (a replay: %v), before %q", third, again, first)
				}
				proxy.stop()
			}
			if got := charges(t, upstream); got != 1 {
				t.Errorf("got %d charges, want 1", got)
			}
			api.stop()
		})
	}
}

// pay sends the same payment on every call and reports whether the response is a replay.
func pay(t *testing.T, proxy string) (body string, replay bool) {
	t.Helper()
	request, err := http.NewRequest(http.MethodPost, "http://"+proxy+"/payments", strings.NewReader(`{"amount": 1999}`))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Idempotency-Key", "order-1")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusCreated {
		t.Fatalf("status %d, %q, error %v", response.StatusCode, data, err)
	}
	return string(data), response.Header.Get("X-Idempotent-Replay") == "true"
}

// charges returns the number of charges that the sample API has made.
func charges(t *testing.T, api string) (n int) {
	t.Helper()
	response, err := http.Get("http://" + api + "/payments")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	var output struct{ Charges *int }
	if err := json.NewDecoder(response.Body).Decode(&output); err != nil || output.Charges == nil {
		t.Fatalf("the sample API reported no charge count: %v", err)
	}
	return *output.Charges
}
