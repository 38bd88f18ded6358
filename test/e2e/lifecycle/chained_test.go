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

// inFrontOf starts a proxy with its own store in front of the server at addr.
func inFrontOf(t *testing.T, addr string) *harness.Proxy {
	t.Helper()
	return harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + addr, Routes: harness.PaymentsRoute})
}

func TestOuterProxiesReleaseWhatInnerRejected(t *testing.T) {
	t.Parallel()
	up := harness.NewRawUpstream(t, harness.RawCreated)
	store, inner, _ := harness.StartWithShim(t, harness.RedisStore(t), harness.Config{UpstreamURL: up.URL, Routes: harness.AccountPaymentsRoute})
	outer := inFrontOf(t, inFrontOf(t, inner.Addr).Addr)
	rejected := func(req harness.Request, status int, code string) {
		t.Helper()
		res := outer.Send(t, req)
		res.WantFresh(t, status).WantRejected(t, status, code)
		if res.Get(notForwardedHeader) != "" {
			t.Errorf("the client received the proof:\n%s", res)
		}
	}

	req := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 500_000)}
	rejected(req, 400, "missing_identity") // before the inner proxy has read the body
	req.Header = []string{"X-Account: a"}
	store.Pause()
	rejected(req, 503, "store_unavailable")
	store.Resume()
	outer.SendUntilFinal(t, req).WantFresh(t, 201)
	up.WantKeyExecutions(t, req.Key, 1)

	req.Key = harness.NewKey()
	direct, g := harness.StartInFlight(t, inner, up, req)
	rejected(req, 409, "in_progress")
	g.Open()
	first := direct.Wait(t)
	outer.SendUntilFinal(t, req).WantEqual(t, first, harness.ReplayHeader)
	up.WantKeyExecutions(t, req.Key, 1)
}

// A service between two proxies acts, makes a request of its own with the headers
// that it received, and relays the rejection.
func TestRelayedRejectionIsNoProof(t *testing.T) {
	t.Parallel()
	_, inner := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: all, path: /, identity_header: X-Account}`)
	service := harness.NewUpstream(t, harness.Created)
	outer := inFrontOf(t, service.Addr)
	for name, change := range map[string]func(*harness.UpstreamRequest){
		"method": func(r *harness.UpstreamRequest) { r.Method = "PUT" },
		"target": func(r *harness.UpstreamRequest) { r.Target = "/pay?step=2" },
		"body":   func(r *harness.UpstreamRequest) { r.Body = bytes.ToUpper(r.Body) },
		"claim":  func(r *harness.UpstreamRequest) { r.Header.Set("Idempotency-Claim", "another") },
	} {
		service.SetHandler(func(w http.ResponseWriter, original *harness.UpstreamRequest) {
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
				t.Errorf("%s: the inner proxy sent no proof", name)
			}
			maps.Copy(w.Header(), res.Header)
			w.WriteHeader(res.StatusCode)
			_, _ = io.Copy(w, res.Body)
		})
		if res := outer.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: name}, 400); res.Get(notForwardedHeader) != "" {
			t.Errorf("%s: the proof was passed on", name)
		}
		service.WantBodyExecutions(t, name, 1)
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
