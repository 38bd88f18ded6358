// Package webhooks tests configs/webhooks.yaml and the webhook preset with simulated senders.
// That file lists the sources for each sender's behavior.
package webhooks

import (
	"net/http"
	"os"
	"regexp"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const shippedFile = "../../../configs/webhooks.yaml"

// receipt is the body of the service's response to an event. It must never appear in a replay.
const receipt = `{"customer":"jenny.rosen@example.com"}`

// accept is the handler of a healthy service.
func accept(w http.ResponseWriter, _ *harness.UpstreamRequest) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Set-Cookie", "session=0123456789abcdef")
	w.Header().Set("X-Order", "1001")
	_, _ = w.Write([]byte(receipt))
}

// An endpoint is a proxy in front of a service that verifies one sender's signatures.
type endpoint struct {
	*harness.Proxy
	sender   sender
	upstream *harness.Upstream
	handled  atomic.Int32 // deliveries with a valid signature since the last wantHandled
}

// start starts an endpoint with the shipped configuration.
func start(t *testing.T, s sender) *endpoint {
	t.Helper()
	return startWith(t, s, readFile(t, shippedFile))
}

// startWith starts an endpoint with the given configuration. Environment variables supply the
// addresses and a unique key prefix, and env overrides them.
func startWith(t *testing.T, s sender, config string, env ...string) *endpoint {
	t.Helper()
	e := &endpoint{Proxy: harness.NewProxy(t), sender: s, upstream: harness.NewUpstream(t, nil)}
	e.respond(accept)
	e.Env = []string{
		"WEBHOOK_HOST=service.example", "UPSTREAM_URL=" + e.upstream.URL, "REDIS_URL=" + harness.SharedRedis(t).URL,
		"IDEMPROXY_SERVER_LISTEN=" + e.Addr, "IDEMPROXY_ADMIN_LISTEN=" + e.AdminAddr,
		"IDEMPROXY_STORE_KEY_PREFIX=" + harness.Unique("webhooks") + ":", "IDEMPROXY_STORE_TIMEOUT=5s", "IDEMPROXY_LOG_LEVEL=debug",
	}
	e.Env = append(e.Env, env...)
	harness.WriteFile(t, e.ConfigFile, config)
	e.Launch("serve", "--config", e.ConfigFile)
	return e
}

// allRoutes returns the shipped configuration, including the routes that are commented out.
func allRoutes(t *testing.T) string {
	t.Helper()
	return regexp.MustCompile(`(?m)^  # (- |  )`).ReplaceAllString(readFile(t, shippedFile), "  $1")
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// respond sets the handler for deliveries with a valid signature. All others get 400.
func (e *endpoint) respond(h harness.Handler) {
	e.upstream.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if !e.sender.verify(r) {
			http.Error(w, "invalid signature", http.StatusBadRequest)
			return
		}
		e.handled.Add(1)
		h(w, r)
	})
}

// wantHandled checks how many deliveries the service has handled since the previous check.
func (e *endpoint) wantHandled(t *testing.T, want int32) {
	t.Helper()
	if got := e.handled.Swap(0); got != want {
		t.Fatalf("the service handled %d deliveries, want %d", got, want)
	}
}

// awaitNoWaiters waits until no duplicate is waiting for its first attempt.
func (e *endpoint) awaitNoWaiters(t *testing.T) {
	t.Helper()
	e.AwaitMetrics(t, map[string]float64{`waiting{reason="duplicate",route="` + e.sender.route + `"}`: 0})
}

// startWaiter calls send, and returns once the delivery is waiting for an earlier attempt. It also
// returns if the wait has timed out, because a busy machine can miss the preset's short wait.
func (e *endpoint) startWaiter(t *testing.T, send func()) {
	t.Helper()
	route := `route="` + e.sender.route + `"}`
	timeouts := `idemproxy_waits_total{reason="duplicate",result="timed_out",` + route
	before := e.Metric(t, timeouts)
	send()
	harness.Eventually(t, "the delivery to wait", func() bool {
		metrics := e.Metrics(t)
		return metrics[`idemproxy_waiting{reason="duplicate",`+route] == 1 || metrics[timeouts] > before
	})
}

// retryUntilAccepted redelivers ev for as long as the proxy reports that an earlier attempt is
// running, and returns the first other response. The res argument is the latest response. The test
// fails if the sender would have given up.
func (e *endpoint) retryUntilAccepted(t *testing.T, ev *event, res *harness.Response) *harness.Response {
	t.Helper()
	harness.Eventually(t, "a final response", func() bool {
		if harness.ParseProblem(res).Code != "in_progress" {
			return true
		}
		if !e.sender.retries(res.Status) {
			t.Fatalf("the event is lost, because the sender does not retry this response:\n%s", res)
		}
		res = e.Send(t, ev.next())
		return false
	})
	return res
}

// wantDuplicate checks that res acknowledges a duplicate and reveals nothing but the status.
func wantDuplicate(t *testing.T, res *harness.Response) {
	t.Helper()
	if res.Status != 200 || res.Get(harness.ReplayHeader) != "true" || len(res.Body) > 0 || res.Get("Set-Cookie")+res.Get("X-Order") != "" {
		t.Fatalf("want a replayed 200 without the service's headers and body; the response:\n%s", res)
	}
}
