package outage

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// A queueShare is a limit on waiting requests, and the requests that fill half of it.
type queueShare struct {
	limits   string
	requests int
	padding  int // bytes added to each body
}

// One client's retries fill the duplicates' half of the wait queue. The other half remains for new
// keys.
func TestDuplicatesLeaveHalfOfQueueToNewKeys(t *testing.T) {
	t.Parallel()
	for limit, share := range map[string]queueShare{
		"places": {limits: "max_concurrent: 8", requests: 4},
		"bytes":  {limits: "max_buffered_bytes: 8MiB", requests: 3, padding: 600 << 10}, // 4 MiB may wait
	} {
		t.Run(limit, func(t *testing.T) {
			t.Parallel()
			// With this lease, the only renewal is the mark of the disconnect.
			s := start(t, harness.Config{Routes: with(holdRoute, "lease: 1h, in_flight_wait: 5m, max_request_body: 1MiB"), OutageTimeout: patient, Upstream: healthPath, Limits: share.limits})
			g := harness.NewGate(t)
			req := share.newPayment(s, harness.Gated(g, s.pay))
			conn := s.Open(t, req)
			g.AwaitArrival(t)
			conn.Close()
			s.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1)
			duplicates := s.StartWaiters(t, share.requests, req)
			s.Send(t, req).WantRejected(t, 503, "in_progress")
			s.AwaitMetrics(t, map[string]float64{`waits_total{reason="duplicate",result="queue_full",route="payments"}`: 1})

			// The pause doesn't respond while the first request is running.
			go harness.RoundTrip(s.ControlAddr, harness.Request{
				Raw: "POST /pause?for=4m HTTP/1.1\r\nHost: " + s.ControlAddr + "\r\nAuthorization: Bearer " + harness.ControlToken + "\r\n\r\n",
			})
			s.AwaitLog(t, "pause", `"for"`)
			share.wantNewKeysToWait(t, s, func() {
				s.AwaitInFlight(t, float64(1+2*share.requests))
				harness.DecodeControl[harness.Object](t, s.Call(t, "POST", "/resume", ""), 200, "")
			})

			s.Send(t, s.newPayment(s.crash))
			s.awaitDown(t)
			share.wantNewKeysToWait(t, s, func() {
				s.awaitWaiting(t, float64(share.requests))
				s.down.Store(false)
			})

			g.Open()
			for _, duplicate := range duplicates {
				if res := duplicate.Wait(t); res.Status != 201 || res.Get(harness.ReplayHeader) != "true" {
					t.Errorf("a duplicate got\n%s\nwant a replay", res)
				}
			}
			s.wantAttempts(t, req, 1)
		})
	}
}

// newPayment is like service.newPayment, but pads the body.
func (q queueShare) newPayment(s *service, script ...harness.Handler) harness.Request {
	req := s.newPayment()
	req.Body += strings.Repeat(" ", q.padding)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.scripts[req.Body] = script
	return req
}

// wantNewKeysToWait sends new keys, calls endWait, and checks that each key is then executed once.
func (q queueShare) wantNewKeysToWait(t *testing.T, s *service, endWait func()) {
	t.Helper()
	waiting := map[*harness.Request]harness.Pending{}
	for range q.requests {
		req := q.newPayment(s)
		waiting[&req] = s.SendAsync(req)
	}
	endWait()
	for req, pending := range waiting {
		pending.Wait(t).WantFresh(t, 201)
		s.wantAttempts(t, *req, 1)
	}
}
