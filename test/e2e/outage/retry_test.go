package outage

import (
	"bytes"
	"io"
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
)

var recoveringRoutes = map[string]string{"resend": resendRoute, "reconcile": reconcileRoute}

func TestProxyRetriesAfterRestart(t *testing.T) {
	for name, route := range recoveringRoutes {
		t.Run(name, func(t *testing.T) {
			harness.ForLocalAndSharedStore(t, func(t *testing.T, store harness.Store) {
				s := start(t, harness.Config{Store: store, Routes: route, OutageTimeout: patient, Upstream: healthPath})
				req := s.newPayment(s.crash)
				pending := s.SendAsync(req)
				s.awaitCrash(t)
				s.wantAttempts(t, req, 1)
				s.down.Store(false)
				res := pending.Wait(t)
				if again := s.Send(t, req); res.Status != 201 || again.Status != 201 || !bytes.Equal(again.Body, res.Body) {
					t.Fatalf("want the result and then its replay; the responses:\n%s\n%s", res, again)
				}
				s.wantAttempts(t, req, map[string]int{"resend": 2, "reconcile": 1}[name])
				s.AwaitLog(t, `"level":"info"`, `"outcome":"executed"`, `"recovered":"gateway"`)
				s.AwaitMetrics(t, map[string]float64{
					`recovered_total{route="payments"}`: 1, `unknown_outcomes_total{cause="gateway",route="payments"}`: 0,
					`requests_total{outcome="failed",route="payments"}`: 0, "buffered_bytes": 0,
				})
			})
		})
	}
}

func TestOnlyCrashesAreRetried(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: with(resendRoute, "unknown_statuses: [500, 502, 503, 504]"), OutageTimeout: patient, Upstream: healthPath})
	for _, status := range []int{500, 503, 504} {
		req := s.newPayment(s.commitThen(harness.Text(status, "")))
		if res := s.Send(t, req).WantFresh(t, status); res.Get("X-Should-Retry") != "true" {
			t.Errorf("the client is not told to retry; the response:\n%s", res)
		}
		s.wantAttempts(t, req, 1)
		s.Send(t, req).WantFresh(t, 201)
	}
	truncated := s.newPayment(harness.Hijack("HTTP/1.1 500 Error\r\nContent-Length: 9\r\n\r\n"))
	s.Send(t, truncated).WantRejected(t, 502, "upstream_failed")
	s.wantAttempts(t, truncated, 1)
}

// Whatever goes wrong with the retry, the client must not conclude that the payment was not
// executed.
func TestFailedRetryYieldsFirstError(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: resendRoute, OutageTimeout: patient, Upstream: healthPath})
	secure := func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Location", "https://service.example/pay")
		w.WriteHeader(308)
	}
	pending := map[*harness.Request]harness.Pending{}
	for _, second := range []harness.Handler{
		harness.Text(401, ""), harness.Text(400, ""), harness.Text(429, ""), harness.Text(500, ""), harness.Text(503, ""),
		harness.Text(502, "another page"), harness.DropConnection(), secure,
	} {
		req := s.newPayment(s.commitThen(badGateway), second)
		req.Header = []string{"Idempotency-Claim: outer"}
		pending[&req] = s.SendAsync(req)
	}
	for req, response := range pending {
		wantFirstError(t, response.Wait(t))
		s.wantAttempts(t, *req, 2)
		s.Send(t, *req).WantFresh(t, 201)
	}
}

func TestPoisonRequestIsRetriedOncePerKey(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: resendRoute, OutageTimeout: patient, Upstream: healthPath})
	drop := harness.DropConnection()
	req := s.newPayment(drop, drop, drop, drop)
	s.Send(t, req).WantRejected(t, 502, "upstream_failed")
	s.wantAttempts(t, req, 2)
	s.Send(t, req).WantRejected(t, 502, "upstream_failed")
	s.wantAttempts(t, req, 3)
}

func TestRetryNeverClaimsFreeKey(t *testing.T) {
	for name, route := range recoveringRoutes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := start(t, harness.Config{Routes: route, OutageTimeout: patient, Upstream: healthPath})
			req := s.newPayment(s.crash)
			pending := s.SendAsync(req)
			s.awaitCrash(t)
			if n := s.PurgeKeys(t, "state=unknown"); n != 1 {
				t.Fatalf("purged %d keys, want 1", n)
			}
			s.down.Store(false)
			wantFirstError(t, pending.Wait(t))
			s.wantAttempts(t, req, 1)
		})
	}
}

func TestRetryNeverFailsOpen(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, store harness.Store, server harness.StoreServer) {
		s := start(t, harness.Config{Store: store, Routes: with(reconcileRoute, "on_store_failure: pass-through"), OutageTimeout: patient, Upstream: healthPath})
		req := s.newPayment(s.crash)
		pending := s.SendAsync(req)
		s.awaitCrash(t)
		server.Kill()
		s.down.Store(false)
		wantFirstError(t, pending.Wait(t))
		s.wantAttempts(t, req, 1)
	})
}

func TestReplayAuthCannotAnswerForTheRetry(t *testing.T) {
	t.Parallel()
	auth := harness.NewUpstream(t, harness.Text(401, ""))
	s := start(t, harness.Config{Routes: with(resendRoute, `replay_auth: {url: "`+auth.URL+`"}`), OutageTimeout: patient, Upstream: healthPath})
	req := s.newPayment(s.commitThen(badGateway))
	wantFirstError(t, s.Send(t, req))
	auth.WantExecutions(t, 1)
	s.wantAttempts(t, req, 1)
}

func TestRetryGivesUp(t *testing.T) {
	t.Run("after outage_timeout", func(t *testing.T) {
		t.Parallel()
		s := start(t, harness.Config{Routes: resendRoute, OutageTimeout: "2s"})
		req := s.newPayment(s.crash)
		wantFirstError(t, s.Send(t, req))
		s.wantAttempts(t, req, 1)
		s.AwaitMetrics(t, map[string]float64{`unknown_outcomes_total{cause="gateway",route="payments"}`: 1})
	})
	t.Run("on shutdown", func(t *testing.T) {
		t.Parallel()
		s := start(t, harness.Config{Routes: resendRoute, OutageTimeout: patient, Upstream: healthPath})
		pending := s.SendAsync(s.newPayment(s.crash))
		s.awaitDown(t)
		s.Terminate()
		wantFirstError(t, pending.Wait(t))
		s.AwaitExit()
	})
	t.Run("if the client leaves", func(t *testing.T) {
		t.Parallel()
		s := start(t, harness.Config{Routes: resendRoute, OutageTimeout: patient, Upstream: healthPath})
		req := s.newPayment(s.crash)
		conn := s.Open(t, req)
		s.awaitDown(t)
		conn.Close()
		s.AwaitInFlight(t, 0)
		s.wantAttempts(t, req, 1)
	})
}

func TestRetryForHTTP2Client(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: resendRoute, Upstream: "health_path: none"})
	for want, req := range map[string]harness.Request{"paid": s.newPayment(badGateway), "the gateway's page": s.newPayment(badGateway, harness.Text(401, ""))} {
		req.Target = "/pay"
		res := s.Post(t.Context(), t, harness.H2CClient(t), req)
		if body, err := io.ReadAll(res.Body); string(body) != want || err != nil {
			t.Errorf("got %d %q (%v), want %q", res.StatusCode, body, err, want)
		}
		s.wantAttempts(t, req, 2)
	}
}

func TestRetryOfRedirectHop(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: resendRoute, OutageTimeout: patient, Upstream: healthPath})
	req := s.newPayment(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Location", "/pay?step=2")
		w.WriteHeader(307)
	}, s.commitThen(badGateway))
	s.Send(t, req).WantFresh(t, 307)
	req.Target = "/pay?step=2"
	s.SendAndReplay(t, req, 201)
	s.wantAttempts(t, req, 3)
}

// Most retry libraries retry a 503 and take a 409 as final.
func TestStatusOfUnknownOutcome(t *testing.T) {
	t.Parallel()
	want := func(res *harness.Response, status int, retry string) {
		t.Helper()
		if res.WantRejected(t, status, "outcome_unknown"); res.Get("X-Should-Retry") != retry {
			t.Errorf("want X-Should-Retry: %s; the response:\n%s", retry, res)
		}
	}
	timeout := harness.Text(504, "")

	s := start(t, harness.Config{Routes: reconcileRoute, Upstream: "health_path: none"})
	absent, unanswered := s.newPayment(timeout), s.newPayment(timeout)
	s.Send(t, absent)
	s.Send(t, unanswered)
	want(s.Send(t, absent), 409, "true")
	want(s.Send(t, absent), 409, "true") // even if its lookup is throttled
	s.down.Store(true)
	want(s.Send(t, unanswered), 503, "true")
	want(s.Send(t, unanswered), 503, "true")

	s = start(t, harness.Config{Routes: resendRoute})
	limited := s.newPayment(timeout, harness.Text(429, ""))
	s.Send(t, limited)
	want(s.Send(t, limited), 503, "true")

	s = start(t, harness.Config{Routes: with(holdRoute, "in_flight_status: 503")})
	held := s.newPayment(timeout)
	s.Send(t, held)
	want(s.Send(t, held), 503, "false")
}

// The proxy's own retry normally waits for a probe, which on this route would run the handler.
func TestOwnRetryDoesNotProbeRootRoute(t *testing.T) {
	t.Parallel()
	echo := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Seq == 2 {
			badGateway(w, r)
			return
		}
		w.Header().Set(operationHeader, r.Header.Get(operationHeader))
		harness.Created(w, r)
	}
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), echo, `  - {name: payments, path: "/{$}", on_unknown_outcome: resend}`)
	for range 2 {
		p.Send(t, harness.Request{Target: "/", Key: harness.NewKey()}).WantFresh(t, 201)
	}
	up.WantExecutions(t, 3)
	if n := len(up.Probes()); n != 0 {
		t.Errorf("got %d probes, want none", n)
	}
}
