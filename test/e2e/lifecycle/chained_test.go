package lifecycle

import (
	"bytes"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

const notForwardedHeader = "Idempotency-Not-Forwarded"

// startProxyBefore starts a proxy in front of the server at addr. The proxy has its own store.
func startProxyBefore(t *testing.T, addr string) *harness.Proxy {
	t.Helper()
	return harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + addr, Routes: harness.PaymentsRoute})
}

func TestInnerRejectionReleasesOuterKeys(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	store, inner, _ := harness.StartWithShim(t, harness.RedisStore(t), harness.Config{
		UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute,
		// by default, a duplicate that takes 5 s to arrive would wait
		Defaults: "in_flight: reject",
	})
	outer := startProxyBefore(t, startProxyBefore(t, inner.Addr).Addr)
	wantRejected := func(req harness.Request, status int, code string) {
		t.Helper()
		res := outer.Send(t, req)
		res.WantFresh(t, status).WantRejected(t, status, code)
		if res.Get(notForwardedHeader) != "" {
			t.Errorf("%s header leaked to the client:\n%s", notForwardedHeader, res)
		}
	}

	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 500_000)}
	wantRejected(req, 400, "missing_identity") // rejected before the inner proxy reads the body
	req.Header = []string{"X-Account: a"}
	store.Pause()
	wantRejected(req, 503, "store_unavailable")
	store.Resume()
	outer.SendUntilFinal(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 1)

	req.Key = harness.NewKey()
	direct, g := harness.StartInFlight(t, inner, up, req)
	wantRejected(req, 409, "in_progress")
	g.Open()
	first := direct.Wait(t)
	outer.SendUntilFinal(t, req).WantEqual(t, first, harness.ReplayHeader)
	up.WantKeyExecutions(t, req.Key, 1)
}

// TestRelayedRejectionDoesNotReleaseKey puts an upstream between two proxies. The upstream executes
// the request, calls the inner proxy with the same headers, and relays the inner proxy's rejection.
// The outer proxy must not treat that rejection as proof that nothing was executed.
func TestRelayedRejectionDoesNotReleaseKey(t *testing.T) {
	t.Parallel()
	_, inner := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: all, path: /, identity_header: X-Account}`)
	middle := harness.NewUpstream(t, harness.Created)
	outer := startProxyBefore(t, middle.Addr)
	for name, change := range map[string]func(*harness.UpstreamRequest){
		"method": func(r *harness.UpstreamRequest) { r.Method = "PUT" },
		"target": func(r *harness.UpstreamRequest) { r.Target = "/pay?step=2" },
		"body":   func(r *harness.UpstreamRequest) { r.Body = bytes.ToUpper(r.Body) },
		"claim":  func(r *harness.UpstreamRequest) { r.Header.Set("Idempotency-Claim", "another") },
	} {
		middle.SetHandler(func(w http.ResponseWriter, original *harness.UpstreamRequest) {
			r := *original
			change(&r)
			req, _ := http.NewRequestWithContext(r.Ctx, r.Method, "http://"+inner.Addr+r.Target, bytes.NewReader(r.Body))
			req.Header = r.Header
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Error(err)
				return
			}
			defer res.Body.Close()
			if res.Header.Get(notForwardedHeader) == "" {
				t.Errorf("%s: inner proxy sent no %s header", name, notForwardedHeader)
			}
			maps.Copy(w.Header(), res.Header)
			w.WriteHeader(res.StatusCode)
			_, _ = io.Copy(w, res.Body)
		})
		if res := outer.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: name}, 400); res.Get(notForwardedHeader) != "" {
			t.Errorf("%s: %s header leaked to the client", name, notForwardedHeader)
		}
		middle.WantBodyExecutions(t, name, 1)
	}
}

func TestRetryWithItsOwnClaimHeaderIsReplayed(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, req).WantFresh(t, 201)
	req.Header = []string{"Idempotency-Claim: " + up.Last(t).Header.Get("Idempotency-Claim")}
	p.Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}
