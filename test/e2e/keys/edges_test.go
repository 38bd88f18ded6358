package keys

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestDPoPTokenIdentifiesClient(t *testing.T) {
	t.Parallel()
	iss := newIssuer(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: a, path: /pay, identity: {jwt: {claim: sub, jwks_url: "`+iss.URL+`"}}}`)
	send := func(authorization string) *harness.Response {
		return p.Send(t, harness.Request{Key: "k1", Header: []string{"Authorization: " + authorization}})
	}
	first := send("DPoP "+iss.token(t, "ann")).WantFresh(t, 201)
	send("DPoP "+iss.token(t, "ann")).WantReplayOf(t, first)
	send("DPoP "+iss.token(t, "bob")).WantFresh(t, 201)
	send("DPoP forged").WantRejected(t, 401, "invalid_token")
	up.WantExecutions(t, 2)
}

// A catch-all page answers every method with 200.
func TestStrangerCannotSuppressWebhookWithAnotherMethod(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(200, ""), `
  - {name: hooks, path: /hooks, preset: webhook, key_from: [{json: /id}]}
  - {name: listed, path: /listed, methods: [POST, PUT, PATCH, DELETE], preset: webhook, key_from: [{json: /id}]}
  - {name: reordered, path: /reordered, methods: [PUT, POST, PATCH, DELETE], preset: webhook, key_from: [{json: /id}]}`)
	deliver := func(method, path string) *harness.Response {
		return p.Send(t, harness.Request{Method: method, Target: path, Body: `{"id":1}`})
	}
	for _, method := range []string{"DELETE", "PUT", "PATCH", "POST"} {
		deliver(method, "/hooks").WantFresh(t, 200)
	}
	deliver("POST", "/hooks")
	up.WantExecutions(t, 4)
	for i, path := range []string{"/listed", "/reordered"} {
		deliver("PUT", path).WantFresh(t, 200)
		deliver("PUT", path)
		up.WantExecutions(t, 5+i)
	}
}

func TestReleaseConditionDespiteCompression(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if accepted := r.Header.Get("Accept-Encoding"); strings.ContainsAny(accepted, "b*") {
			w.Header().Set("Content-Encoding", "br")
		}
		w.Write([]byte(`{"result":"later"}`))
	}, `  - {name: a, path: /pay, missing_header: pass-through, release_if: [{json: /result, equals: later}]}`)
	for sent, want := range map[string]string{"gzip, deflate, br, zstd": "gzip", "br": "identity", "*": "identity", "br, GZIP;q=0": "GZIP;q=0"} {
		req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("body"), Header: []string{"Accept-Encoding: " + sent}}
		p.Send(t, req)
		p.Send(t, req)
		up.WantBodyExecutions(t, req.Body, 2)
		req.Key = ""
		p.Send(t, req)
		received := up.Requests()[len(up.Requests())-2:]
		if guarded, unguarded := received[0].Header.Get("Accept-Encoding"), received[1].Header.Get("Accept-Encoding"); guarded != want || unguarded != sent {
			t.Errorf("sent %q; the upstream got %q with a key and %q without, want %q and no change", sent, guarded, unguarded, want)
		}
	}
}

func TestReleaseIfHeaderIsPresent(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Fly-Replay", "region=ams")
		w.WriteHeader(http.StatusConflict)
	}, `  - {name: a, path: /pay, release_if: [{header: Fly-Replay}]}`)
	req := harness.Request{Key: "k1"}
	p.Send(t, req).WantFresh(t, 409)
	up.SetHandler(harness.Created)
	p.SendAndReplay(t, req, 201)
	up.WantExecutions(t, 2)
}

func TestReplayedErrorsAreCounted(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Text(500, ""))
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	p.SendAndReplay(t, harness.Request{Key: "k1"}, 500)
	up.SetHandler(harness.Text(402, ""))
	p.SendAndReplay(t, harness.Request{Key: "k2"}, 402)
	p.AwaitMetrics(t, map[string]float64{`replays_total{route="payments"}`: 2, `replayed_errors_total{route="payments"}`: 1})
	if status := p.Call(t, "GET", "/api/status", ""); !strings.Contains(strings.ReplaceAll(string(status.Body), " ", ""), `"replayed_errors":1`) {
		t.Errorf("want one replayed error in the status:\n%s", status)
	}
}
