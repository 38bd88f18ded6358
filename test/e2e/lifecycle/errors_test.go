package lifecycle

import (
	"encoding/json"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests the errors.format and errors.codes settings.

func TestSimpleErrorFormat(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), `
  - {name: simple, path: /pay, errors: {format: simple, codes: {key_reuse: IDEMPOTENCY_CONFLICT}}, docs_url: "https://example.com/docs"}
  - {name: conflict, path: /conflict, errors: {format: simple}, mismatch_status: 409}`)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	running := p.SendAsync(req)
	g.AwaitArrival(t)
	busy := p.Send(t, req)
	busy.WantSimpleError(t, 409, "in_progress", "idempotency-key in-flight; retry shortly")
	busy.WantRetryHeaders(t, "in_progress")
	if busy.Get("Link") != `<https://example.com/docs>; rel="describedby"` {
		t.Errorf("got Link %q, want a describedby link to docs_url", busy.Get("Link"))
	}
	g.Open()
	first := running.Wait(t).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	other := req
	other.Body = "y"
	reused := p.Send(t, other)
	reused.WantSimpleError(t, 422, "IDEMPOTENCY_CONFLICT", "idempotency-key reused with a different request")
	reused.WantRetryHeaders(t, "key_reuse")
	p.Send(t, harness.Request{}).WantSimpleError(t, 400, "missing_key", "idempotency-key missing")

	up.SetHandler(harness.DropConnection())
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantSimpleError(t, 502, "upstream_failed", "upstream failed")

	up.SetHandler(harness.Created)
	req = harness.Request{Target: "/conflict", Key: harness.NewKey(), Body: "x"}
	p.Send(t, req).WantFresh(t, 201)
	req.Body = "y"
	p.Send(t, req).WantSimpleError(t, 409, "key_reuse", "idempotency-key reused with a different request")

	// Metrics and logs use the standard code, not the custom one.
	p.AwaitMetrics(t, map[string]float64{`conflicts_total{reason="key_reuse",route="simple"}`: 1})
	p.AwaitLog(t, `"route":"simple"`, `"code":"key_reuse"`)
}

// TestCustomErrorCodes verifies that errors.codes replaces a problem's code, but not its type or
// title.
func TestCustomErrorCodes(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: renamed, path: /pay, errors: {codes: {missing_key: NO_KEY, upstream_unreachable: DOWN}}}
  - {name: plain, path: /plain}`)
	var got harness.Problem
	res := p.Send(t, harness.Request{})
	if err := json.Unmarshal(res.Body, &got); err != nil || res.Status != 400 || res.Get("Content-Type") != "application/problem+json" {
		t.Fatalf("got\n%s\nwant a 400 problem response", res)
	}
	if got.Code != "NO_KEY" || got.Type != "urn:idemproxy:problem:missing_key" || got.Title != harness.ProblemTitles()["missing_key"] || got.Detail == "" || got.Error == "" {
		t.Errorf("got problem %+v, want a complete missing_key problem with code NO_KEY", got)
	}
	p.Send(t, harness.Request{Key: "a b"}).WantRejected(t, 400, "invalid_key")
	p.Send(t, harness.Request{Target: "/plain"}).WantRejected(t, 400, "missing_key")
}

// TestErrorFormatAppliesToPassThrough verifies that a route's error format also applies to requests
// that the route passes through unguarded.
func TestErrorFormatAppliesToPassThrough(t *testing.T) {
	t.Parallel()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + harness.LocalAddr(1), Routes: `  - {name: simple, path: /pay, missing_header: pass-through, errors: {format: simple}}`})
	p.Send(t, harness.Request{}).WantSimpleError(t, 502, "upstream_unreachable", "upstream unreachable")
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantSimpleError(t, 502, "upstream_unreachable", "upstream unreachable")
	p.Send(t, harness.Request{Target: "/elsewhere"}).WantRejected(t, 502, "upstream_unreachable")
}
