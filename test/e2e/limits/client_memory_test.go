package limits

import (
	"net/http"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// startSmall starts a proxy with the smallest client memory.
func startSmall(t *testing.T) (*harness.Proxy, *harness.Upstream) {
	t.Helper()
	up := harness.NewUpstream(t, harness.Created)
	return harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Env: []string{"GOMEMLIMIT=48MiB"},
		Routes: harness.PaymentsRoute + "\n  - {name: hooks, path: /hooks, header_name: [], missing_header: derive, key_from: [{json: /id}, pass]}",
	}), up
}

// fill sends requests, each on a new connection, until the proxy rejects one. The upstream holds
// them until release is closed, and then calls respond. fill returns the number of held requests.
func fill(t *testing.T, p *harness.Proxy, up *harness.Upstream, release <-chan struct{}, target string, respond harness.Handler) int {
	t.Helper()
	arrived := make(chan struct{}, 1)
	up.SetHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		arrived <- struct{}{}
		select {
		case <-release:
		case <-t.Context().Done():
		}
		respond(w, r)
	})
	for held := range 1000 {
		select {
		case <-arrived:
		case <-time.After(harness.Timeout):
			t.Fatalf("after %d requests: a request was neither forwarded nor rejected", held)
		case res := <-p.SendAsync(harness.Request{Target: target, Key: harness.NewKey()}):
			if res.Response == nil || res.Response.Status != http.StatusServiceUnavailable {
				t.Fatalf("after %d requests: got %+v, want status 503", held, res)
			}
			return held
		}
	}
	t.Fatal("no request was rejected")
	return 0
}

// Slow executions must leave enough memory to accept connections, and to serve replays on them.
func TestExecutionsLeaveMemoryForReplays(t *testing.T) {
	p, up := startSmall(t)
	first, release := harness.Request{Key: harness.NewKey()}, make(chan struct{})
	p.SendAndReplay(t, first, http.StatusCreated)
	held := fill(t, p, up, release, "/pay", harness.Created)
	if res := p.Send(t, first); res.Status != http.StatusCreated {
		t.Errorf("got status %d for a replay, want 201", res.Status)
	}
	close(release)
	p.AwaitMetrics(t, map[string]float64{"idemproxy_client_memory_bytes": 0})
	up.WantExecutions(t, 1+held)
}

// Responses that turn out to be streams take more memory than their requests were admitted with.
func TestNewConnectionsAreRejectedBeyondTheLimit(t *testing.T) {
	p, up := startSmall(t)
	release, end := make(chan struct{}), make(chan struct{})
	fill(t, p, up, release, "/pay", func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = w.Write([]byte("data: 1\n\n"))
		_ = http.NewResponseController(w).Flush()
		select {
		case <-end:
		case <-t.Context().Done():
		}
	})
	close(release)
	p.AwaitMetricAtLeast(t, "client_memory_bytes", p.Metric(t, "idemproxy_max_client_memory_bytes"))
	for range 100 {
		if res := p.Send(t, harness.Request{Key: harness.NewKey()}); res.Status != http.StatusServiceUnavailable {
			t.Fatalf("got status %d, want 503", res.Status)
		}
	}
	close(end)
	p.AwaitMetrics(t, map[string]float64{"idemproxy_client_memory_bytes": 0})
}

func TestExhaustedClientMemoryIsLogged(t *testing.T) {
	p, up := startSmall(t)
	release := make(chan struct{})
	fill(t, p, up, release, "/search", harness.Created)
	p.AwaitLog(t, "client memory exhausted")
	p.AwaitMetrics(t, map[string]float64{`rejects_total{reason="overloaded",route=""}`: 1})
	close(release)
	p.AwaitMetrics(t, map[string]float64{"idemproxy_client_memory_bytes": 0})
}

// A request that turns out to be unguarded only after its body has been read must not take the
// memory that is kept for guarded requests.
func TestBufferedUnguardedRequestsLeaveMemoryForGuardedOnes(t *testing.T) {
	p, up := startSmall(t)
	release := make(chan struct{})
	defer close(release)
	fill(t, p, up, release, "/hooks", harness.Created)
	up.SetHandler(harness.Created)
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, http.StatusCreated)
}
