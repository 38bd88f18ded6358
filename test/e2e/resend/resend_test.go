package resend

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func TestUnknownOutcomesAreResent(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, route())
		committed, declined, lost := newPayment(), newPayment(), newPayment()
		declined.Body = "poor " + declined.Body
		s.loseResponse(t, p, committed)
		s.dropResponse(t, p, committed) // a resend can be lost too
		s.loseResponse(t, p, declined)
		s.sendWith(t, p, lost, harness.Text(504, "gateway timeout")).WantFresh(t, 504)

		p.SendAndReplay(t, committed, 201)
		p.SendAndReplay(t, declined, 402)
		p.SendAndReplay(t, lost, 201)
		s.want(t, committed, 3, 1)
		s.want(t, declined, 2, 0)
		s.want(t, lost, 2, 1)
		p.AwaitMetrics(t, map[string]float64{`resends_total{route="payments"}`: 4, `unknown_outcomes_total{cause="crash",route="payments"}`: 0})
		p.AwaitLog(t, `"resent":true`, `"outcome":"executed"`)
	})
}

// The instance that resends has never seen the service itself. The original commits after the
// resend.
func TestCrashedClaimIsResent(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.RedisStore(t), route(fmt.Sprintf("lease: %v", harness.ShortLease)))
	req, gate, committed := newPayment(), harness.NewGate(t), make(chan result, 1)
	s.SetHandler(harness.Gated(gate, func(_ http.ResponseWriter, r *harness.UpstreamRequest) { committed <- s.commit(r) }))
	p.SendAsync(req)
	gate.AwaitArrival(t)
	s.SetHandler(s.pay)
	p.Kill()
	p.Relaunch()
	p.SendUntilFinal(t, req).WantFresh(t, 201)
	gate.Open()
	harness.Receive(t, "the original to commit", committed)
	s.want(t, req, 2, 1)
}

func TestWaitingDuplicatesWaitForTheResend(t *testing.T) {
	harness.ForLocalAndSharedStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, route("in_flight: wait, in_flight_wait: 60s"))
		req, lost, resent := newPayment(), harness.NewGate(t), harness.NewGate(t)
		s.SetHandler(harness.Gated(lost, harness.Text(504, "")))
		first := p.SendAsync(req)
		lost.AwaitArrival(t)
		s.SetHandler(harness.Gated(resent, s.pay))
		duplicates := p.StartWaiters(t, 5, req)
		lost.Open()
		first.Wait(t).WantFresh(t, 504)
		resent.AwaitArrival(t)
		p.AwaitMetrics(t, map[string]float64{`waiting{reason="duplicate",route="payments"}`: 4})
		resent.Open()
		for _, duplicate := range duplicates {
			if res := duplicate.Wait(t); res.Status != 201 {
				t.Errorf("want the result of the resend; the response:\n%s", res)
			}
		}
		s.want(t, req, 2, 1)
	})
}

func TestConcurrentRetriesGetOneResend(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, store harness.Store) {
		s, a := start(t, store, route())
		instances := []*harness.Proxy{a, s.startProxy(t, store, route())}
		req, gate := s.loseResponse(t, a, newPayment()), harness.NewGate(t)
		s.SetHandler(harness.Gated(gate, s.pay))
		const retries = 20
		statuses := make(chan int, retries)
		for i := range retries {
			go func() {
				if got := <-instances[i%2].SendAsync(req); got.Err == nil {
					statuses <- got.Response.Status
				}
			}()
		}
		for range retries - 1 {
			if status := harness.Receive(t, "a rejection", statuses); status != 409 {
				t.Errorf("got status %d during the resend, want 409", status)
			}
		}
		gate.Open()
		if status := harness.Receive(t, "the resend's response", statuses); status != 201 {
			t.Errorf("got status %d, want 201", status)
		}
		s.want(t, req, 2, 1)
	})
}

func TestOnlyTheSameRequestIsResent(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route("fingerprint: {parts: [body]}")+`
  - {name: other, path: /other, on_unknown_outcome: resend, fingerprint: {parts: [body]}}`)
	warmUp := newPayment()
	warmUp.Target = "/other"
	p.Send(t, warmUp).WantFresh(t, 201)
	req := s.loseResponse(t, p, newPayment())
	payload, credentials, otherRoute := req, req, req
	payload.Body, credentials.Header, otherRoute.Target = "another payload", []string{"Authorization: Bearer 0123456789abcdef"}, "/other"
	wantAnotherRequestUnknown(t, p.Send(t, payload))
	for _, other := range []harness.Request{credentials, otherRoute} {
		wantUnknown(t, p.Send(t, other), false)
	}
	s.WantExecutions(t, 3)
	p.Send(t, req).WantFresh(t, 201)
}

func TestGuessableKeyIsResentOnlyForItsSender(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route())
	ann := harness.Request{Key: "order-1001", Body: "amount=1", Header: []string{"Cookie: sessionid=ann"}}
	bob, live, pod := ann, ann, ann
	bob.Header = []string{"Cookie: sessionid=bob"}
	live.Host = "live.example"
	pod.Host = "10.0.0.7"

	s.loseResponse(t, p, ann)
	wantUnknown(t, p.Send(t, bob), false)
	wantUnknown(t, p.Send(t, live), false)
	s.want(t, ann, 1, 1)

	resent := p.Send(t, pod).WantFresh(t, 201)
	p.Send(t, bob).WantRejected(t, 409, "replay_scope")
	p.Send(t, live).WantRejected(t, 409, "replay_scope")
	p.Send(t, ann).WantReplayOf(t, resent)
	s.want(t, ann, 2, 1)
}

// TestResponses shows what each kind of response does to a first attempt and to a resend.
func TestResponses(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route("release_if: [{json: /status, equals: later}]", "error_if: [{json: /error}]", "max_response_body: 4MiB"))
	const recorded, forwarded, withheld = "recorded", "forwarded", 0
	stream := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.WriteHeader(404)
		w.(http.Flusher).Flush()
	}
	for name, tc := range map[string]struct {
		response        harness.Handler
		first, toResend int    // the status that the client gets
		retry           string // what happens to the next retry
	}{
		"decline with the ID":        {withID(harness.Text(402, "")), 402, 402, recorded},
		"release status with the ID": {withID(harness.Text(429, "")), 429, 429, recorded},
		"large decline with the ID":  {withID(harness.Text(402, strings.Repeat("x", 2*harness.MiB))), 402, 402, recorded},
		"redirect":                   {redirect(307, "/pay?next"), 307, 307, recorded},
		"unknown status with the ID": {withID(harness.Text(500, "")), 500, 500, forwarded},
		"unknown status":             {harness.Text(503, ""), 503, 503, forwarded},
		"expired token":              {harness.Text(401, ""), 401, 401, forwarded},
		"redirect to HTTPS":          {redirect(308, "https://shop.example/pay"), 308, 308, forwarded},
		"gateway's 404":              {harness.Text(404, "no route"), 404, withheld, forwarded},
		"streamed 404":               {stream, 404, withheld, forwarded},
		"large 403":                  {harness.Text(403, strings.Repeat("x", 2*harness.MiB)), 403, withheld, forwarded},
		"redirect to a login":        {redirect(302, "/login"), 302, withheld, forwarded},
		"rate limit":                 {harness.Text(429, ""), 429, withheld, forwarded},
		"release_if":                 {harness.Text(200, `{"status": "later"}`), 200, withheld, forwarded},
		"error_if":                   {harness.Text(200, `{"error": 1}`), 200, 200, forwarded},
		"error_if with the ID":       {withID(harness.Text(200, `{"error": 1}`)), 200, 200, recorded},
		"another ID": {func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set(operationHeader, "another")
			w.WriteHeader(402)
		}, 402, withheld, forwarded},
	} {
		for _, resend := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/resend=%v", name, resend), func(t *testing.T) {
				req, status, attempts := newPayment(), tc.first, 1
				if resend {
					s.loseResponse(t, p, req)
					status, attempts = tc.toResend, 2
				}
				res := s.sendWith(t, p, req, tc.response)
				if status == withheld {
					wantUnknown(t, res, true)
				} else {
					res.WantFresh(t, status)
				}
				if tc.retry == recorded {
					p.Send(t, req).WantReplayOf(t, res)
					s.WantBodyExecutions(t, req.Body, attempts)
					return
				}
				if resend { // the key is still unknown rather than free
					wantAnotherRequestUnknown(t, p.Send(t, harness.Request{Key: req.Key, Body: "another payload"}))
				}
				p.Send(t, req).WantFresh(t, 201)
				s.want(t, req, attempts+1, 1)
			})
		}
	}
	p.AwaitMetrics(t, map[string]float64{`missing_operation_ids_total{route="payments"}`: 0})
}

// "Not sent" is true of the resend, but the client would take it to mean that it was not charged.
func TestUnsentResendStaysUnknown(t *testing.T) {
	t.Parallel()
	store := harness.RedisStore(t)
	s, p := start(t, store, route())
	cutOff := harness.Start(t, harness.Config{Store: store, UpstreamURL: "http://" + harness.LocalAddr(1), Routes: route()})
	req := s.loseResponse(t, p, newPayment())
	wantUnknown(t, cutOff.Send(t, req), true)
	p.Send(t, req).WantFresh(t, 201)
	s.want(t, req, 2, 1)
}

func TestRedirectHopIsResent(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route())
	req := newPayment()
	hop := req
	hop.Target = "/pay?next"
	first := s.sendWith(t, p, req, redirect(307, hop.Target)).WantFresh(t, 307)
	s.loseResponse(t, p, hop)
	p.Send(t, req).WantReplayOf(t, first)
	p.SendAndReplay(t, hop, 201)
	s.want(t, req, 3, 1)
}

// A client can receive a redirect that the store never records. It must not give up at the next
// hop.
func TestHopOfUnrecordedRedirectIsRetryable(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route())
	hops := slices.Repeat([]harness.Request{newPayment()}, 3)
	hops[1].Target, hops[2].Target = "/pay?second", "/pay?third"
	for i, next := range hops[1:] {
		s.sendWith(t, p, hops[i], harness.TruncateResponse())
		wantAnotherRequestUnknown(t, p.Send(t, next))
		s.sendWith(t, p, hops[i], redirect(307, next.Target)).WantFresh(t, 307)
	}
	p.SendAndReplay(t, hops[2], 201)
	s.want(t, hops[0], 5, 1)
}

func TestNoResendDuringPause(t *testing.T) {
	t.Parallel()
	s := newService(t)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: s.URL, Routes: route()})
	p.Send(t, newPayment()).WantFresh(t, 201)
	req := s.loseResponse(t, p.Proxy, newPayment())
	p.Call(t, "POST", "/pause?for=5m", "")
	wantUnknown(t, p.Send(t, req), true)
	s.want(t, req, 1, 1)
	p.Call(t, "POST", "/resume", "")
	p.Send(t, req).WantFresh(t, 201)
}

func TestEffectSurvivesLossOfStore(t *testing.T) {
	t.Parallel()
	redis := testenv.StartRedis(t)
	store := harness.RedisStoreAt(redis.Addr(), harness.StoreTimeout)
	s, p := start(t, store, route())
	completed, unknown := newPayment(), s.loseResponse(t, p, newPayment())
	first := p.Send(t, completed).WantFresh(t, 201)
	redis.Kill()
	redis.Restart()

	if res := p.SendUntilFinal(t, completed).WantFresh(t, 201); !bytes.Equal(res.Body, first.Body) {
		t.Errorf("got %q, want the first response %q", res.Body, first.Body)
	}
	s.want(t, completed, 2, 1)

	// The first instance restores the evidence, so that an instance that has never had it can
	// resend.
	s.loseResponse(t, p, unknown)
	p.Send(t, unknown).WantFresh(t, 201)
	next := s.loseResponse(t, p, newPayment())
	s.startProxy(t, store, route()).Send(t, next).WantFresh(t, 201)
	s.want(t, unknown, 3, 1)
	s.want(t, next, 2, 1)
}

func TestAbandonedResendIsRecorded(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route())
	req, gate := s.loseResponse(t, p, newPayment()), harness.NewGate(t)
	s.SetHandler(harness.Gated(gate, s.pay))
	harness.NewFrameClient(t, p).Abandon(t, 1, req, gate)
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1) // the disconnect marks the claim
	retry := p.StartWaiters(t, 1, req)[0]
	gate.Open()
	if res := retry.Wait(t); res.Status != 201 || res.Get(harness.ReplayHeader) != "true" {
		t.Errorf("got\n%s\nwant a replayed 201", res)
	}
	s.want(t, req, 2, 1)
	p.AwaitLog(t, `"resent":true`, `"client_gone":true`)
}
