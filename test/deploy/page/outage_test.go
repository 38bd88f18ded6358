package page

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// During a store outage, the first banner is red and names the cause.
func TestStoreOutage(t *testing.T) {
	t.Parallel()
	u, redis := newUpstream(t), testenv.StartRedis(t, "--appendonly", "yes", "--appendfsync", "always")
	p := start(t, setup{upstream: u.URL, routes: routes, needsStore: true, store: `{type: redis, key_prefix: "idem:", redis: {url: "` + redis.URL() + `/0"}}`})
	const unavailable = `|network: Failed to load resource: the server responded with a status of 503 \(Service Unavailable\)`
	b := open(t, p.control, "/", unauthorized+unavailable)
	b.signIn()
	b.waitText("#health", "serving")
	b.waitText("#summary-store", "redis")
	p.mustSend(t, 201, "/api/payments", "pay-1", "{}")
	b.waitText("#summary-upstream", "ms")

	redis.Kill()
	const why = "the store is unreachable: connection refused"
	b.waitText("#notices > [data-tone=bad]:first-child", "Not ready since ")
	b.waitText("#notices > [data-tone=bad]:first-child", why)
	b.waitText("#health", "not ready")
	p.mustSend(t, 503, "/api/payments", "pay-2", "{}")
	check := exec.Command(suite.binary, "healthcheck", "--ready", "--config", p.config)
	if out, err := check.CombinedOutput(); err == nil || !strings.HasSuffix(string(out), "not ready: "+why+"\n") || strings.Count(string(out), "\n") != 1 {
		t.Errorf("healthcheck: got %v and output %q, want a failure with one line ending in %q", err, out, why)
	}
	late := open(t, p.control, "/", unauthorized+unavailable)
	late.signIn()
	since := "document.querySelector('#notices p').firstChild.textContent"
	if a, b := js[string](b, since), js[string](late, since); a != b {
		t.Errorf("the first tab shows %q, but a tab opened later shows %q", a, b)
	}
	for _, dark := range []bool{false, true} {
		b.setDarkMode(dark)
		b.checkContrast(t)
		for _, width := range []int64{375, 1280} {
			b.resize(width, 900)
			b.screenshot(fmt.Sprintf("outage-%d-dark-%v", width, dark))
		}
	}

	redis.Restart()
	b.waitText("#health", "serving")
	b.until("document.querySelector('#notices').children.length === 0")
	p.mustSend(t, 201, "/api/payments", "pay-2", "{}")
}

func TestReplayedErrorAndMissingReference(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: `[{name: payments, path: /pay, reference: {json: /ref}}]`})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	for i := range 20 {
		p.mustSend(t, 201, "/pay", fmt.Sprint("pay-", i), "{}")
	}
	b.waitText("#warnings", "has had the route's reference")
	p.mustSend(t, 500, "/pay", "error-1", "{}")
	p.mustSend(t, 500, "/pay", "error-1", "{}")
	b.waitValue("errors", "1")
	b.waitText("#summary-replayed[data-tone=warn]", "1 with a server error")
	b.screenshot("replayed-error")
}

func TestDataLoss(t *testing.T) {
	t.Parallel()
	u, redis := newUpstream(t), testenv.StartRedis(t)
	p := start(t, setup{upstream: u.URL, routes: routes, store: `{type: redis, key_prefix: "idem:", redis: {url: "` + redis.URL() + `/0"}}`})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	b.waitText("#summary-unknown .value", "0")
	if !testenv.Poll(time.Minute, func() bool { return strings.Contains(fmt.Sprint(redis.Do("KEYS", "*")), ".marker.") }) {
		t.Fatal("the proxy wrote no marker")
	}
	redis.Do("FLUSHALL")
	b.waitText("#health", "data loss")
	b.waitText("#notices > [data-tone=bad]", "every key written before")
	b.waitText("#summary-unknown", "some may be forgotten")
	b.waitText("#verdict", "the store has forgotten keys")
	b.click("#acknowledge")
	b.confirm()
	b.waitText("#health", "serving")
	b.until("document.querySelector('#acknowledge').hidden && !document.querySelector('#confirm').open")
}

// The page shows a warning when the proxy is paused or has rejected a configuration, and an error
// when the upstream is unreachable.
func TestWarnings(t *testing.T) {
	t.Parallel()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: routes})
	b := open(t, p.control, "/", unauthorized)
	b.signIn()
	if status := p.callAPI(t, "POST", "/pause"); status != 200 {
		t.Fatalf("pause: got status %d, want 200", status)
	}
	b.waitText("#notices > [data-tone=warn]", "Requests have been waiting since ")
	b.waitText("#health", "paused")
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
	b.waitText("#notices li", "tll")
	b.resize(375, 900)
	b.screenshot("warnings-375")
	b.resize(1280, 900)
	b.screenshot("warnings")
	if status := p.callAPI(t, "POST", "/resume"); status != 200 {
		t.Fatalf("resume: got status %d, want 200", status)
	}
	b.waitText("#health", "configuration rejected")
	write(string(good))
	b.waitText("#health", "serving")

	u.Listener.Close()
	u.CloseClientConnections()
	p.mustSend(t, 502, "/api/payments", "pay-1", "{}")
	b.waitText("#notices > [data-tone=bad]", "Requests have been failing since ")
	b.waitText("#notices > [data-tone=bad]", ": the upstream is unreachable: connection refused.")
	b.waitText("#health", "upstream unreachable")
	b.waitText("#upstream-state", "unreachable")
}
