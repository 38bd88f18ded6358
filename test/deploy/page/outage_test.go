package page

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"idemproxy/test/testenv"
)

// Whoever looks while requests fail reads first, and in red, why.
func TestAnOutage(t *testing.T) {
	t.Parallel()
	u, redis := newUpstream(t), testenv.StartRedis(t)
	p := start(t, setup{upstream: u.URL, routes: routes, needsStore: true, store: `{type: redis, redis: {url: "` + redis.URL() + `/0"}}`})
	const unavailable = `|network: Failed to load resource: the server responded with a status of 503 \(Service Unavailable\)`
	b := open(t, p.control, "/", refused+unavailable)
	b.signIn()
	b.says("#health", "serving")
	b.says("#glance-store", "redis")
	p.sends(t, 201, "/api/payments", "pay-1", "{}")
	b.says("#glance-upstream", "ms")

	redis.Kill()
	const why = "the store can't be reached: connection refused"
	b.says("#notices > [data-tone=bad]:first-child", "Not ready since ")
	b.says("#notices > [data-tone=bad]:first-child", why)
	b.says("#health", "not ready")
	p.sends(t, 503, "/api/payments", "pay-2", "{}")
	check := exec.Command(suite.binary, "healthcheck", "--ready", "--config", p.config)
	if out, err := check.CombinedOutput(); err == nil || !strings.HasSuffix(string(out), "not ready: "+why+"\n") || strings.Count(string(out), "\n") != 1 {
		t.Errorf("healthcheck: %v %s", err, out)
	}
	late := open(t, p.control, "/", refused+unavailable)
	late.signIn()
	since := "document.querySelector('#notices p').firstChild.textContent"
	if a, b := js[string](b, since), js[string](late, since); a != b {
		t.Errorf("one page says %q, one that was opened later %q", a, b)
	}
	for _, dark := range []bool{false, true} {
		b.dark(dark)
		b.contrast(t)
		for _, width := range []int64{375, 1280} {
			b.sized(width, 900)
			b.shot(fmt.Sprintf("outage-%d-dark-%v", width, dark))
		}
	}

	redis.Restart()
	b.says("#health", "serving")
	b.until("document.querySelector('#notices').children.length === 0")
	p.sends(t, 201, "/api/payments", "pay-2", "{}")
}

// What is no outage is a warning: a pause, and a configuration that was refused.
func TestWarnings(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", refused)
	b.signIn()
	if status := p.ask(t, "POST", "/pause"); status != 200 {
		t.Fatalf("pause: %d", status)
	}
	b.says("#notices > [data-tone=warn]", "Requests have been waiting since ")
	b.says("#health", "paused")
	good, err := os.ReadFile(p.config)
	if err != nil {
		t.Fatal(err)
	}
	write := func(text string) {
		if err := os.WriteFile(p.config, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(strings.Replace(string(good), "ttl: 24h", "tll: 24h", 1))
	b.says("#notices li", "tll")
	b.sized(375, 900)
	b.shot("warnings-375")
	b.sized(1280, 900)
	b.shot("warnings")
	if status := p.ask(t, "POST", "/resume"); status != 200 {
		t.Fatalf("resume: %d", status)
	}
	b.says("#health", "old configuration")
	write(string(good))
	b.says("#health", "serving")

	u.Listener.Close()
	u.CloseClientConnections()
	p.sends(t, 502, "/api/payments", "pay-1", "{}")
	b.says("#notices > [data-tone=bad]", "Requests have failed since ")
	b.says("#notices > [data-tone=bad]", ": the service can't be reached: connection refused.")
	b.says("#health", "no service")
}
