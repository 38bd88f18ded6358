package e2e

import (
	"bytes"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"
)

const notForwardedHeader = "Idempotency-Not-Forwarded"

// inFrontOf starts a proxy with its own store in front of the server at addr.
func inFrontOf(t *testing.T, addr string) *proxy {
	t.Helper()
	return start(t, setup{store: memory(), upstream: "http://" + addr, routes: payments})
}

func TestOuterProxiesReleaseWhatInnerRejected(t *testing.T) {
	t.Parallel()
	up := newWireUpstream(t, created201)
	store, inner, _ := throughShim(t, sharedRedis(t), setup{upstream: up.url, routes: accountPayments})
	outer := inFrontOf(t, inFrontOf(t, inner.addr).addr)
	rejected := func(req request, status int, code string) {
		t.Helper()
		res := outer.send(t, req)
		res.fresh(t, status).refused(t, status, code)
		if res.get(notForwardedHeader) != "" {
			t.Errorf("the client received the proof:\n%s", res)
		}
	}

	req := request{key: newKey(), body: strings.Repeat("x", 500_000)}
	rejected(req, 400, "missing_identity") // before the inner proxy has read the body
	req.header = []string{"X-Account: a"}
	store.hold()
	rejected(req, 503, "store_unavailable")
	store.resume()
	outer.settled(t, req).fresh(t, 201)
	up.ran(t, req.key, 1)

	req.key = newKey()
	direct, g := running(t, inner, up, req)
	rejected(req, 409, "in_progress")
	g.open()
	first := direct.wait(t)
	outer.settled(t, req).equals(t, first, replayHeader)
	up.ran(t, req.key, 1)
}

// A service between two proxies acts, makes a request of its own with the headers
// that it received, and relays the rejection.
func TestRelayedRejectionIsNoProof(t *testing.T) {
	t.Parallel()
	_, inner := startBoth(t, memory(), created, `  - {name: all, path: /, identity_header: X-Account}`)
	service := newUpstream(t, created)
	outer := inFrontOf(t, service.addr)
	for name, change := range map[string]func(*received){
		"method": func(r *received) { r.method = "PUT" },
		"target": func(r *received) { r.target = "/pay?step=2" },
		"body":   func(r *received) { r.body = bytes.ToUpper(r.body) },
		"claim":  func(r *received) { r.header.Set("Idempotency-Claim", "another") },
	} {
		service.responds(func(w http.ResponseWriter, original *received) {
			r := *original
			change(&r)
			req, _ := http.NewRequestWithContext(r.ctx, r.method, "http://"+inner.addr+r.target, bytes.NewReader(r.body))
			req.Header = r.header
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
		if res := outer.twice(t, request{key: newKey(), body: name}, 400); res.get(notForwardedHeader) != "" {
			t.Errorf("%s: the proof was passed on", name)
		}
		service.executed(t, name, 1)
	}
}

func TestRetryWithItsOwnClaimHeaderIsReplayed(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, payments)
	req := request{key: newKey()}
	first := p.send(t, req).fresh(t, 201)
	req.header = []string{"Idempotency-Claim: " + up.last(t).header.Get("Idempotency-Claim")}
	p.send(t, req).replays(t, first)
	up.saw(t, 1)
}
