package lifecycle

import (
	"encoding/json"
	"testing"

	"idemproxy/test/e2e/harness"
)

// These tests are about errors.format and errors.codes.

// wantSimpleError checks that a response is the proxy's own in the simple format.
func wantSimpleError(t *testing.T, r *harness.Response, status int, code, line string) {
	t.Helper()
	if r.Status != status || r.Get("Content-Type") != "application/json" {
		t.Fatalf("the response is no %d in JSON:\n%s", status, r)
	}
	want, _ := json.Marshal(struct {
		Error string `json:"error"`
		Code  string `json:"code"`
	}{line, code})
	if string(r.Body) != string(want)+"\n" {
		t.Errorf("body %s, want %s", r.Body, want)
	}
	if r.Get("Cache-Control") != "no-store" {
		t.Errorf("Cache-Control %q", r.Get("Cache-Control"))
	}
	r.WantNoSecrets(t)
}

func TestErrorsInTheSimpleFormat(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), `
  - {name: simple, path: /pay, errors: {format: simple, codes: {key_reuse: IDEMPOTENCY_CONFLICT}}, docs_url: "https://example.com/docs"}
  - {name: conflict, path: /conflict, errors: {format: simple}, mismatch_status: 409}`)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	running := p.SendAsync(req)
	g.AwaitArrival(t)
	busy := p.Send(t, req)
	wantSimpleError(t, busy, 409, "in_progress", "idempotency-key in-flight; retry shortly")
	busy.WantRetryHeaders(t, "in_progress")
	if busy.Get("Link") != `<https://example.com/docs>; rel="describedby"` {
		t.Errorf("Link %q", busy.Get("Link"))
	}
	g.Open()
	first := running.Wait(t).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	other := req
	other.Body = "y"
	reused := p.Send(t, other)
	wantSimpleError(t, reused, 422, "IDEMPOTENCY_CONFLICT", "idempotency-key reused with a different request")
	reused.WantRetryHeaders(t, "key_reuse")
	wantSimpleError(t, p.Send(t, harness.Request{}), 400, "missing_key", "idempotency-key missing")

	up.SetHandler(harness.DropConnection())
	wantSimpleError(t, p.Send(t, harness.Request{Key: harness.NewKey()}), 502, "upstream_failed", "upstream failed")

	up.SetHandler(harness.Created)
	req = harness.Request{Target: "/conflict", Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantFresh(t, 201)
	req.Body = "y"
	wantSimpleError(t, p.Send(t, req), 409, "key_reuse", "idempotency-key reused with a different request")

	// What operators see has our own words.
	p.AwaitMetrics(t, map[string]float64{`conflicts_total{reason="key_reuse",route="simple"}`: 1})
	p.AwaitLog(t, `"route":"simple"`, `"code":"key_reuse"`)
}

// Another code is the client's code; the type of the problem is ours.
func TestErrorsWithOtherCodes(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: renamed, path: /pay, errors: {codes: {missing_key: NO_KEY, upstream_unreachable: DOWN}}}
  - {name: plain, path: /plain}`)
	var got harness.Problem
	res := p.Send(t, harness.Request{})
	if err := json.Unmarshal(res.Body, &got); err != nil || res.Status != 400 || res.Get("Content-Type") != "application/problem+json" {
		t.Fatalf("the response is\n%s", res)
	}
	if got.Code != "NO_KEY" || got.Type != "urn:idemproxy:problem:missing_key" || got.Title != harness.ProblemTitles()["missing_key"] || got.Detail == "" || got.Error == "" {
		t.Errorf("the problem is %+v", got)
	}
	p.Send(t, harness.Request{Key: "a b"}).WantRejected(t, 400, "invalid_key")
	p.Send(t, harness.Request{Target: "/plain"}).WantRejected(t, 400, "missing_key")
}

// A route has its own words for requests that it lets pass, too.
func TestErrorsOfWhatPasses(t *testing.T) {
	t.Parallel()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + harness.LocalAddr(1), Routes: `  - {name: simple, path: /pay, missing_header: pass-through, errors: {format: simple}}`})
	wantSimpleError(t, p.Send(t, harness.Request{}), 502, "upstream_unreachable", "upstream unreachable")
	wantSimpleError(t, p.Send(t, harness.Request{Key: harness.NewKey()}), 502, "upstream_unreachable", "upstream unreachable")
	p.Send(t, harness.Request{Target: "/elsewhere"}).WantRejected(t, 502, "upstream_unreachable")
}
