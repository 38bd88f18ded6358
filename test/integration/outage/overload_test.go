package outage

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/semaphore"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// fromGuide returns a code block of the example, beginning at start.
func fromGuide(t *testing.T, start string) string {
	t.Helper()
	return excerpt(t, "examples/not-executed/README.md", start, "\n```")
}

// atLeastOnce returns the documented setting for that policy.
func atLeastOnce(t *testing.T) string {
	t.Helper()
	return excerpt(t, "docs/concepts/guarantees.md", "on_unknown_outcome: at-least-once", "\n```")
}

// releaseSetups returns the setups for an error that did nothing, and that carries the guide's
// mark.
func releaseSetups(t *testing.T) []setup {
	t.Helper()
	return []setup{
		{name: "no proxy", direct: true},
		{name: "default", want: harm{lost: true}},
		{name: "mark", rule: fromGuide(t, "release_if:")},
		{name: "at least once", rule: atLeastOnce(t)},
	}
}

func executionsAt(up *harness.Upstream) func(string) int {
	return func(body string) (n int) {
		for _, r := range up.Requests() {
			if string(r.Body) == body {
				n++
			}
		}
		return n
	}
}

func TestNginxLimits(t *testing.T) {
	t.Parallel()
	const zones = "limit_req_zone $uri zone=rate:1m rate=2r/s; limit_conn_zone $uri zone=conns:1m;"
	for _, limit := range []string{"limit_req zone=rate", "limit_conn conns 1"} {
		t.Run(limit, func(t *testing.T) {
			spike := func(lines string) func(*testing.T, setup) {
				return func(t *testing.T, s setup) {
					gate, addr := harness.NewGate(t), testenv.FreeAddr()
					up := harness.NewUpstream(t, harness.Gated(gate, harness.Created))
					startNginxWith(t, addr, zones+lines, limit+"; proxy_pass "+up.URL)
					c := s.connect(t, addr)
					harness.Eventually(t, "nginx to reject a request", func() bool {
						if len(up.Requests()) == c.started {
							c.start(2, "/pay")
						}
						return c.failures.Load() > 0
					})
					gate.Open()
					c.finish(t, executionsAt(up))
				}
			}
			compare(t, releaseSetups(t), spike(fromGuide(t, `map "`)))
			compare(t, []setup{{name: "429"}}, spike(fromGuide(t, "limit_req_status")))
		})
	}
}

// The backend fails after it has executed a PUT. If nginx then tries the backup, that connection is
// refused.
func TestNginxDoesNotMarkExecutedRequest(t *testing.T) {
	t.Parallel()
	for name, failure := range map[string]harness.Handler{"crash": harness.DropConnection(), "own 503": harness.Text(503, "failed")} {
		t.Run(name, func(t *testing.T) {
			compare(t, []setup{
				{name: "no proxy", direct: true, want: harm{duplicated: true}},
				{name: "mark", rule: "methods: [PUT], " + fromGuide(t, "release_if:"), want: harm{lost: true}},
				{name: "at least once", rule: "methods: [PUT], " + atLeastOnce(t), want: harm{duplicated: true}},
			}, func(t *testing.T, s setup) {
				port, addr := testenv.FreePort(), testenv.FreeAddr()
				up := harness.NewUpstreamOnPort(t, port, failure)
				backends := fmt.Sprintf("upstream app { server 127.0.0.1:%d max_fails=0; server %s backup; }", port, testenv.FreeAddr())
				startNginxWith(t, addr, backends+fromGuide(t, `map "`), "proxy_pass http://app")
				c := s.connect(t, addr)
				c.method = http.MethodPut
				c.send("/pay")
				up.SetHandler(harness.Created)
				c.finish(t, executionsAt(up))
			})
		})
	}
}

func TestUvicornLimit(t *testing.T) {
	t.Parallel()
	const spike, capacity = 32, 3
	hold := filepath.Join(t.TempDir(), "hold")
	server := startPython(t, "uvicorn --port PORT --limit-concurrency 16 receipts:app", "HOLD_FILE="+hold)
	compare(t, []setup{
		{name: "capacity", upstream: fmt.Sprint("capacity: ", capacity)},
		{name: "no proxy", direct: true},
		{name: "default", want: harm{lost: true}},
	}, func(t *testing.T, s setup) {
		c := s.connect(t, server.addr)
		harness.WriteFile(t, hold, "")
		c.start(spike, "/pay?seconds=0.05")
		if s.upstream != "" {
			c.proxy.AwaitWaitingFor(t, "backlog", spike-capacity)
		} else {
			harness.Eventually(t, "uvicorn to reject a request", func() bool { return c.failures.Load() > 0 })
		}
		if err := os.Remove(hold); err != nil {
			t.Fatal(err)
		}
		c.finish(t, server.executions)
	})
}

// A request that gets no connection from the service's pool in time fails with the guide's mark.
func TestPoolTimeout(t *testing.T) {
	t.Parallel()
	const spike, size = 8, 2
	compare(t, append(releaseSetups(t), setup{name: "capacity", upstream: fmt.Sprint("capacity: ", size)}), func(t *testing.T, s setup) {
		var mu sync.Mutex
		pool, gate, executions := semaphore.NewWeighted(size), harness.NewGate(t), map[string]int{}
		up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			if !pool.TryAcquire(1) && pool.Acquire(ctx, 1) != nil {
				w.Header().Set("Not-Executed", "1")
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
			gate.Wait()
			pool.Release(1)
			mu.Lock()
			defer mu.Unlock()
			executions[string(r.Body)]++
			harness.Created(w, r)
		})
		c := s.connect(t, strings.TrimPrefix(up.URL, "http://"))
		c.start(spike, "/pay")
		if s.upstream != "" {
			c.proxy.AwaitWaitingFor(t, "backlog", spike-size)
		} else {
			harness.Eventually(t, "a request to time out", func() bool { return c.failures.Load() > 0 })
		}
		gate.Open()
		c.finish(t, func(body string) int {
			mu.Lock()
			defer mu.Unlock()
			return executions[body]
		})
	})
}

func TestDeadlock(t *testing.T) {
	t.Parallel()
	db := testenv.StartPostgres(t)
	db.Exec("CREATE TABLE transfers (body text)")
	db.Exec("CREATE TABLE accounts AS SELECT generate_series(0, 1) AS id, 100 AS balance")
	server := startPython(t, "gunicorn --bind 127.0.0.1:PORT --threads 4 --preload bank:app", "DATABASE_URL="+db.URL(), "HANDLER="+fromGuide(t, "@app.post"))
	compare(t, releaseSetups(t), func(t *testing.T, s setup) {
		c := s.connect(t, server.addr)
		c.start(2, "/transfers")
		c.finish(t, func(body string) int { return int(db.Query("SELECT count(*) FROM transfers WHERE body = $1", body)) })
		if n := c.failures.Load(); n != 1 {
			t.Errorf("%d transfers failed at first, want 1", n)
		}
		if s.want.lost {
			c.proxy.AwaitLog(t, "replayed_error", "release_if")
		}
	})
}
