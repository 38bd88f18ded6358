package compat

import (
	"io"
	"reflect"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestClaimsAreRespected(t *testing.T) {
	forEachPair(t, sharedConfig, func(t *testing.T, p pair) {
		req := payment()
		running, gate := p.begin(t, p.writer, req)
		p.reader.Send(t, req).WantRejected(t, 409, "in_progress")
		gate.Open()
		first := running.Wait(t).WantFresh(t, 201)
		p.reader.Send(t, req).WantReplayOf(t, first)

		req = request("/wait")
		running, gate = p.begin(t, p.writer, req)
		waiting := p.reader.SendAsync(req)
		harness.Eventually(t, "a waiting duplicate", func() bool { return p.reader.Waiting(t, "duplicate") > 0 })
		gate.Open()
		waiting.Wait(t).WantReplayOf(t, running.Wait(t).WantFresh(t, 201))
		p.up.WantExecutions(t, 2)
	})
}

// An instance marks a claim when its client disconnects, so that a retry on the other version waits
// for the response.
func TestAbandonedClaimsAreRespected(t *testing.T) {
	cfg := sharedConfig
	cfg.Defaults = "lease: 1h" // never due for renewal, so the only renewal is the mark
	forEachPair(t, cfg, func(t *testing.T, p pair) {
		abandon := func(req harness.Request, then harness.Handler) *harness.Gate {
			const renewals = `store_duration_seconds_count{op="renew"}`
			before := p.writer.Metric(t, renewals)
			gate := harness.NewGate(t)
			p.up.SetHandler(harness.Gated(gate, then))
			defer p.up.SetHandler(serve)
			conn := p.writer.Open(t, req)
			gate.AwaitArrival(t)
			conn.Close()
			p.writer.AwaitMetricAtLeast(t, renewals, before+1)
			return gate
		}
		req := payment()
		gate := abandon(req, serve)
		if keys := p.reader.ListKeys(t, "route=payments"); len(keys) != 1 {
			t.Errorf("got keys %+v, want the claim", keys)
		}
		retry := p.reader.SendAsync(req)
		harness.Eventually(t, "the retry to wait", func() bool { return p.reader.Waiting(t, "duplicate") > 0 })
		gate.Open()
		retry.Wait(t).WantReplayOf(t, p.writer.SendUntilFinal(t, req))
		p.up.WantBodyExecutions(t, req.Body, 1)

		// The mark stays in the entry if the outcome becomes unknown.
		p.reader.Send(t, request("/resend")).WantFresh(t, 201)
		req = request("/resend")
		abandon(req, harness.TruncateResponse()).Open()
		p.reader.SendUntilFinal(t, req).WantFresh(t, 201)
		p.up.WantBodyExecutions(t, req.Body, 2)
	})
}

// TestStreamIsFollowed reads the first part of a stream while the other version is still recording
// it.
func TestStreamIsFollowed(t *testing.T) {
	forEachPair(t, sharedConfig, func(t *testing.T, p pair) {
		gate := harness.NewGate(t)
		client := harness.HTTPClients(t)["HTTP/1.1"]
		p.up.SetHandler(harness.TwoEvents("text/event-stream", gate))
		req := harness.Request{Target: "/wait", Key: harness.NewKey()}
		var streams []io.Reader
		for _, proxy := range []*harness.ControlledProxy{p.writer, p.reader} {
			body := proxy.Post(t.Context(), t, client, req).Body
			got := make([]byte, len("one\n\n"))
			if _, err := io.ReadFull(body, got); err != nil || string(got) != "one\n\n" {
				t.Fatalf("got %q and error %v, want the first event", got, err)
			}
			streams = append(streams, body)
		}
		gate.Open()
		for _, body := range streams {
			if got, err := io.ReadAll(body); err != nil || string(got) != "two\n\n" {
				t.Errorf("got %q and error %v, want the second event", got, err)
			}
		}
		p.up.WantExecutions(t, 1)
	})
}

func TestUnknownOutcomesAreRecovered(t *testing.T) {
	forEachPair(t, sharedConfig, func(t *testing.T, p pair) {
		t.Run("list and resolve", func(t *testing.T) {
			req := p.lose(t, p.writer, payment())
			p.reader.Send(t, req).WantRejected(t, 409, "outcome_unknown")
			p.wantSameDetails(t, "state=unknown&route=payments")
			wantOK(t, resolveOnlyUnknown(t, p.reader, `"response": {"status": 202}`))
			if res := p.writer.Send(t, req); res.Status != 202 {
				t.Errorf("want the operator's 202; the response:\n%s", res)
			}
			p.writer.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "replay_scope")
			p.writer.Send(t, at("/pay?a=2", req)).WantRejected(t, 422, "key_reuse")
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
		t.Run("resend", func(t *testing.T) {
			p.writer.Send(t, request("/resend")).WantFresh(t, 201) // only the writer sees the evidence
			req := p.lose(t, p.writer, request("/resend"))
			id := p.up.Last(t).Header.Get(operationHeader)
			p.reader.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "outcome_unknown")
			resent := p.reader.Send(t, req).WantFresh(t, 201)
			p.writer.Send(t, req).WantReplayOf(t, resent)
			if got := p.up.Last(t).Header.Get(operationHeader); got != id {
				t.Errorf("the resend has operation ID %q, want %q", got, id)
			}
			p.up.WantBodyExecutions(t, req.Body, 2)
		})
		t.Run("reconcile", func(t *testing.T) {
			req := p.lose(t, p.writer, request("/reconcile"))
			p.reader.Send(t, withOtherCredentials(req)).WantRejected(t, 409, "outcome_unknown")
			harness.Eventually(t, "the lookup's result", func() bool { return string(p.reader.Send(t, req).Body) == req.Body })
			p.writer.Send(t, req).WantReplayOf(t, p.reader.Send(t, req))
			p.up.WantBodyExecutions(t, req.Body, 1)
		})
	})
}

// wantSameDetails checks that both versions describe the single key that matches query in the same
// way.
func (p pair) wantSameDetails(t *testing.T, query string) {
	t.Helper()
	var details [2]map[string]any
	for i, proxy := range []*harness.ControlledProxy{p.writer, p.reader} {
		keys := proxy.ListKeys(t, query)
		if len(keys) != 1 {
			t.Fatalf("got keys %+v, want one", keys)
		}
		details[i] = harness.DecodeControl[map[string]any](t, proxy.Call(t, "GET", "/api/keys/"+keys[0].Hash, ""), 200, "")
		delete(details[i], "ttl_left_seconds")
	}
	if !reflect.DeepEqual(details[1], details[0]) {
		t.Errorf("got key %v, want %v", details[1], details[0])
	}
}

// TestCrashedClaims kills one version during requests, and retries them on the other.
func TestCrashedClaims(t *testing.T) {
	cfg := sharedConfig
	cfg.Defaults = "lease: " + harness.ShortLease.String()
	forEachPair(t, cfg, func(t *testing.T, p pair) {
		held := payment()
		released := []harness.Request{request("/release"), request("/webhook")}
		for _, req := range append(released, held) {
			p.begin(t, p.writer, req)
		}
		p.writer.Kill()
		p.writer.Relaunch()
		p.reader.SendUntilFinal(t, held).WantRejected(t, 409, "outcome_unknown")
		p.up.WantExecutions(t, 3)
		for _, req := range released {
			p.reader.SendUntilFinal(t, req).WantFresh(t, 201)
		}
		p.up.WantExecutions(t, 5)
	})
}
