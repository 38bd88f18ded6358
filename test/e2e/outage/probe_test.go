package outage

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func TestTimeoutStartsProbeOnlyWithHealthPath(t *testing.T) {
	t.Parallel()
	freeze := func(t *testing.T, settings string) *service {
		t.Helper()
		s := start(t, harness.Config{Routes: with(holdRoute, "response_timeout: 2s"), OutageTimeout: patient, Upstream: settings})
		s.SetProbeHandler(badGateway)
		s.Send(t, s.newPayment(harness.Gated(harness.NewGate(t), s.pay))).WantRejected(t, 504, "upstream_timeout")
		return s
	}
	t.Run("with health_path", func(t *testing.T) {
		t.Parallel()
		s := freeze(t, healthPath)
		s.wantNewKeyToWait(t, s.newPayment(), func() { s.SetProbeHandler(nil) })
	})
	t.Run("without health_path", func(t *testing.T) {
		t.Parallel()
		freeze(t, "").wantNoProbe(t, "/pay")
	})
}

func TestWarningIfGatewayAnswersProbe(t *testing.T) {
	t.Parallel()
	for _, settings := range []string{"", healthPath} {
		s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: patient, Upstream: settings})
		s.SetProbeHandler(harness.Text(401, "password required"))
		s.down.Store(true)
		harness.Eventually(t, "the warning", func() bool {
			wantFirstError(t, s.Send(t, s.newPayment()))
			return strings.Contains(s.Log.String(), "requests keep failing although the probe passes")
		})
		if status := string(s.Call(t, "GET", "/api/status", "").Body); !strings.Contains(status, "requests keep failing") {
			t.Errorf("the status does not show the warning: %s", status)
		}
	}
}

// WordPress serves its API at the path /, but GET / runs no API handler.
func TestRequestForRootOnCatchAllRouteStartsProbe(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: `  - {name: payments, path: /}`, OutageTimeout: "5m"})
	lost := s.newPayment(s.crash)
	lost.Target = "/?rest_route=/wc/v3/orders"
	wantFirstError(t, s.Send(t, lost))
	next := s.newPayment()
	next.Target = lost.Target
	s.wantNewKeyToWait(t, next, s.restart)
}

func TestRouteForRootNeedsHealthPath(t *testing.T) {
	t.Parallel()
	const hint = "to detect this route's outages, set upstream.health_path"
	crash := func(settings string) *service {
		s := start(t, harness.Config{Routes: holdRoute + "\n" + `  - {name: function, path: "/{$}"}`, OutageTimeout: patient, Upstream: settings})
		req := s.newPayment(s.crash)
		req.Target = "/"
		wantFirstError(t, s.Send(t, req))
		return s
	}
	s := crash("")
	s.wantNoProbe(t, "/")
	s.wantLogged(t, hint, 1)

	s = crash(healthPath)
	s.awaitDown(t)
	s.wantLogged(t, hint, 0)
}

// The gateway redirects plain HTTP without asking the service, so such a probe would always pass.
func TestProbeIsNotRedirectedToHTTPS(t *testing.T) {
	t.Parallel()
	for _, header := range []string{"X-Forwarded-Proto", "X_FORWARDED_PROTO"} {
		t.Run(header, func(t *testing.T) { testProbeIsNotRedirected(t, header) })
	}
}

func testProbeIsNotRedirected(t *testing.T, header string) {
	s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath})
	s.SetProbeHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		switch {
		case r.Header.Get("X-Forwarded-Proto") != "https":
			w.Header().Set("Location", "https://"+r.Host+r.Target)
			w.WriteHeader(301)
		case s.down.Load():
			badGateway(w, r)
		}
	})
	secure := func(req harness.Request) harness.Request {
		req.Header = []string{header + ": https"}
		return req
	}
	s.Send(t, secure(s.newPayment())).WantFresh(t, 201)
	wantFirstError(t, s.Send(t, secure(s.newPayment(s.crash))))
	s.wantNewKeyToWait(t, secure(s.newPayment()), s.restart)
}

// Closing a connection with unread data resets it, which some servers log as an error.
func TestProbeReadsTheBody(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: resendRoute})
	var closedCleanly atomic.Bool
	s.SetProbeHandler(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		page := strings.Repeat("x", 40<<10)
		_, writeErr := fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", len(page), page)
		if _, err := io.Copy(io.Discard, conn); writeErr == nil && err == nil {
			closedCleanly.Store(true)
		}
	})
	// A probe reads only briefly, so it may give up on a busy machine.
	harness.Eventually(t, "a probe that ends without a reset", func() bool {
		s.Send(t, s.newPayment(badGateway)).WantFresh(t, 201)
		return closedCleanly.Load()
	})
}

func TestWrongHealthPathDelaysNoKeyUntilItPasses(t *testing.T) {
	t.Parallel()
	s := startUnused(t, harness.Config{Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath})
	s.SetProbeHandler(serverError)
	s.Send(t, s.newPayment()).WantFresh(t, 201)
	const warning = "health_path fails although a request has succeeded"
	showsWarning := func() bool { return strings.Contains(string(s.Call(t, "GET", "/api/status", "").Body), warning) }
	s.AwaitLog(t, warning, "status 500")
	if !showsWarning() {
		t.Error("the status does not show the warning")
	}
	for range 20 {
		s.Send(t, s.newPayment(serverError)).WantFresh(t, 500)
		wantFirstError(t, s.Send(t, s.newPayment(badGateway)))
		req := s.newPayment()
		s.Send(t, req).WantFresh(t, 201)
		s.wantAttempts(t, req, 1)
	}

	s.SetProbeHandler(nil)
	harness.Eventually(t, "the warning to end", func() bool {
		s.Send(t, s.newPayment()).WantFresh(t, 201)
		return !showsWarning()
	})
	s.SetProbeHandler(badGateway)
	wantFirstError(t, s.Send(t, s.newPayment(badGateway)))
	s.wantNewKeyToWait(t, s.newPayment(), func() { s.SetProbeHandler(nil) })
}

func TestWarningIfHealthPathIsNotFound(t *testing.T) {
	t.Parallel()
	for _, status := range []int{404, 405} {
		s := startUnused(t, harness.Config{Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath})
		s.SetProbeHandler(harness.Text(status, ""))
		for range 3 {
			s.Send(t, s.newPayment()).WantFresh(t, 201)
			s.AwaitLog(t, `"level":"warn"`, fmt.Sprint("health_path answers ", status))
		}
		s.WantExecutions(t, 3)
		if n := len(s.Probes()); n != 1 {
			t.Errorf("%d: got %d probes, want 1", status, n)
		}
	}
}

// Each probe that hangs occupies one of the service's workers.
func TestAtMostTwoProbesHang(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Routes: holdRoute, OutageTimeout: "4s", Upstream: "health_path: /health"})
	s.SetProbeHandler(badGateway)
	wantFirstError(t, s.Send(t, s.newPayment(badGateway)))
	s.awaitDown(t)
	var running, peak atomic.Int64
	s.SetProbeHandler(func(_ http.ResponseWriter, r *harness.UpstreamRequest) {
		peak.Store(max(peak.Load(), running.Add(1)))
		defer running.Add(-1)
		<-r.Ctx.Done()
	})
	req := s.newPayment()
	s.Send(t, req).WantRejected(t, 502, "upstream_unreachable")
	s.wantAttempts(t, req, 0)
	if got := peak.Load(); got > 2 {
		t.Errorf("got %d probes at a time, want at most 2", got)
	}
}

// A TCP load balancer keeps each connection on one backend, which may be the only one that is
// draining.
func TestEachProbeUsesNewConnection(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"http", "h2c"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			var protocols http.Protocols
			protocols.SetHTTP1(true)
			protocols.SetUnencryptedHTTP2(true)
			l := harness.Listen(t)
			up, balancer := harness.ServeUpstream(t, l, &protocols, harness.Created), testenv.StartShim(t, l.Addr().String())
			p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: scheme + "://" + balancer.Addr(), Routes: holdRoute, OutageTimeout: patient, Upstream: healthPath})
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
			p.AwaitHealthPath(t)
			up.SetProbeHandler(badGateway)
			up.SetHandler(badGateway)
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 502)
			p.AwaitLog(t, "upstream is down")
			pending := p.SendAsync(harness.Request{Key: harness.NewKey()})
			const probes = 15 // HTTP/1.1 connections are reused only after 10 have stayed open
			harness.Eventually(t, "many probes", func() bool { return len(up.Probes()) >= probes })
			if got := balancer.Accepted(); got <= probes {
				t.Errorf("got %d connections for %d probes and the payments", got, probes)
			}
			up.SetHandler(harness.Created)
			up.SetProbeHandler(nil)
			pending.Wait(t).WantFresh(t, 201)
			up.WantExecutions(t, 3)
		})
	}
}
