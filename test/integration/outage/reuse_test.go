package outage

import (
	"context"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// repeat causes a fault that does harm only if the proxy happens to reuse a connection. If the
// setup expects harm, repeat continues until a request has failed, and checks the advice in the
// log.
func (c *customers) repeat(t *testing.T, fault func()) {
	t.Helper()
	if c.want == (harm{}) {
		for range 3 {
			fault()
		}
		return
	}
	for round := 0; c.failures.Load() == 0; round++ {
		if round == 100 {
			t.Fatal("the fault failed no request")
		}
		fault()
	}
	c.proxy.AwaitLog(t, "reused_connection", "idemproxy pause", "keep_alive: false")
	c.proxy.AwaitLog(t, "key_hash", "closed a keep-alive connection", "idemproxy pause", "keep_alive: false")
}

// warmUp sends enough payments for the proxy to begin reusing connections.
func (c *customers) warmUp() {
	for range 20 {
		c.send("/pay")
	}
}

// FastAPI closes a connection when a background task fails, even if the next payment is running on
// it. The service is busy, so the proxy doesn't renew its connections.
func TestFailingBackgroundTask(t *testing.T) {
	t.Parallel()
	const webhook = "preset: webhook, key_from: [{form: item}]"
	server := startPython(t, "uvicorn --port PORT receipts:app")
	compare(t, []setup{
		{name: "no proxy", direct: true},
		{name: "default", want: harm{lost: true}},
		{name: "no reuse", upstream: "keep_alive: false"},
		{name: "webhook preset", rule: webhook, want: harm{duplicated: true}},
		{name: "webhook recipe", rule: webhook, upstream: excerpt(t, "configs/webhooks.yaml", "keep_alive:", "\n")},
	}, func(t *testing.T, s setup) {
		c := s.connect(t, server.addr)
		testenv.KeepBusy(t, c.addr)
		c.repeat(t, func() {
			c.warmUp()
			c.send("/pay?receipt=true")
			c.send("/pay")
		})
		c.finish(t, server.executions)
	})
}

// A worker that is being replaced stops reading from its idle connections before it closes them.
func TestThreadedGunicornReload(t *testing.T) {
	t.Parallel()
	server := startPython(t, "gunicorn --bind 127.0.0.1:PORT --threads 4 threaded:app")
	reloadUnder := func(clients int, pause time.Duration) func(*testing.T, setup) {
		return func(t *testing.T, s setup) {
			c := s.connect(t, server.addr)
			c.repeat(t, func() {
				c.warmUp()
				time.Sleep(pause)
				load, stop := context.WithCancel(t.Context())
				defer c.running.Wait()
				defer stop()
				for range clients {
					c.running.Go(func() {
						for ; load.Err() == nil; time.Sleep(pause) {
							c.send("/pay")
						}
					})
				}
				server.reload(t)
			})
			c.finish(t, server.executions)
		}
	}
	compare(t, []setup{{name: "light traffic"}}, reloadUnder(1, 20*time.Millisecond))
	compare(t, []setup{
		{name: "no proxy", direct: true},
		{name: "heavy traffic", want: harm{lost: true}},
		{name: "no reuse", upstream: "keep_alive: false"},
	}, reloadUnder(12, 0))
}

// reload replaces gunicorn's worker, and waits until the old one has exited.
func (s pythonServer) reload(t *testing.T) {
	t.Helper()
	exits := s.logged("Worker exiting")
	if err := s.Cmd.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "the old worker to exit", func() bool { return s.logged("Worker exiting") > exits })
}
