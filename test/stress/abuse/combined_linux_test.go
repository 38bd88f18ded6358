package abuse

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// TestAllBudgetsAtOnce fills every memory budget. Clients and bodies share some memory, so it tries
// both orders. The proxy cannot reclaim the memory of the WebSockets and the store.
func TestAllBudgetsAtOnce(t *testing.T) {
	upstream := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/chat" {
			echoWebSocket(w, r)
			return
		}
		capacityUpstream(w, r)
	}
	for name, c := range map[string]struct {
		memory      int
		bodiesFirst bool
	}{"sockets-first": {smallContainer, false}, "bodies-first": {smallContainer, true}, "1GiB": {largeContainer, false}} {
		t.Run(name, func(t *testing.T) {
			order := "WebSockets, then stalled bodies"
			if c.bodiesFirst {
				order = "stalled bodies, then WebSockets"
			}
			scenario{
				Description: "In " + formatSize(c.memory) + ", the memory store is filled to 90%, followed by " + order + ", then stalled headers",
				Config:      harness.Config{Routes: "  - {name: large, path: /large}"}, Upstream: upstream, Memory: c.memory,
				// in 128 MiB, the peak is between 112 and 121 MiB on a busy machine
				PeakPercent: 98,
			}.run(t, func(p *harness.Proxy) {
				postKeys(t, "http://"+p.Addr+"/large", "", 1, 32*c.memory/smallContainer, 0)
				stallBodies := func() {
					for range 400 {
						dialAttacker(t, p, "POST /pay HTTP/1.1\r\nHost: service.example\r\nIdempotency-Key: k\r\nContent-Length: 1000000\r\n\r\n"+strings.Repeat("x", 700_000))
					}
				}
				if c.bodiesFirst {
					stallBodies()
				}
				clients := newCrowd(t)
				t.Logf("%d WebSockets", clients.fill(p, clients.webSocket, 8800)) // more would exceed ulimit -n 20000
				stallBodies()
				for range 1500 {
					dialAttacker(t, p, "POST /pay HTTP/1.1\r\nHost: service.example\r\nCookie: "+strings.Repeat("c", 60_000))
				}
				awaitPlateau(t, p)
			})
		})
	}
}

// TestPollsAnsweredAtOnce sends requests that are cheap when they are admitted, and then makes them
// all expensive at the same time.
func TestPollsAnsweredAtOnce(t *testing.T) {
	for name, h2c := range map[string]bool{"http1": false, "h2c": true} {
		t.Run(name, func(t *testing.T) {
			var waiting atomic.Int64
			event, body := make(chan struct{}), make([]byte, 200_000)
			upstream := func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/large" {
					capacityUpstream(w, r)
					return
				}
				waiting.Add(1)
				select {
				case <-event:
					_, _ = w.Write(body)
				case <-t.Context().Done():
				}
			}
			scenario{
				Description: name + " upstream: 2,000 long polls with a zero window, all answered at once, beside 24 MB in the memory store",
				Config:      harness.Config{Routes: "  - {name: large, path: /large}"}, Upstream: upstream, H2C: h2c,
			}.run(t, func(p *harness.Proxy) {
				postKeys(t, "http://"+p.Addr+"/large", "", 1, 27, 0)
				for range 40 {
					c := dialZeroWindow(t, p)
					for range 50 {
						c.post("/poll", true)
					}
					time.Sleep(100 * time.Millisecond)
				}
				t.Logf("%d polls are waiting", waiting.Load())
				close(event)
				awaitPlateau(t, p)
			})
		})
	}
}
