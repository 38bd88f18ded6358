package proxy

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
)

// Without tracing a request pays for nothing.
func TestNoTracingCostsNothing(t *testing.T) {
	r := httptest.NewRequest(http.MethodPost, "/pay", nil)
	r.Header.Set("Traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")
	rt := &route{rule: &policy.Rule{}}
	p := &Proxy{}
	allocated := testing.AllocsPerRun(100, func() {
		request := p.tracing.begin(r, rt)
		request.child(spanClaim).end(nil)
		upstream := request.toUpstream()
		upstream.inject(r.Header)
		upstream.endUpstream(201, false)
		request.toReplay(dedup.TraceID{1}).end(nil)
		if upstream.id() != (dedup.TraceID{}) {
			t.Error("a span that is not there has an id")
		}
		request.finish(201, outcome{result: executed})
	})
	if allocated > 0 {
		t.Errorf("%v allocations a request", allocated)
	}
	if got := r.Header.Get("Traceparent"); got != "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01" {
		t.Errorf("traceparent became %q", got)
	}
}

// TestAMethodIsInNoSpan that the rule does not have: a client can choose any, and name the rule's
// in a header.
func TestAMethodIsInNoSpan(t *testing.T) {
	spans := tracetest.NewSpanRecorder()
	traces := &tracing{tracer: sdk.NewTracerProvider(sdk.WithSpanProcessor(spans)).Tracer("")}
	rt := &route{rule: &policy.Rule{Path: "/pay", Methods: []string{"POST"}}}
	for method, want := range map[string]string{"post": "POST /pay", "SEKRIT": "_OTHER /pay"} {
		traces.begin(httptest.NewRequest(method, "/pay", nil), rt).end(nil)
		if got := spans.Ended()[len(spans.Ended())-1].Name(); got != want {
			t.Errorf("the span of %s is %s, want %s", method, got, want)
		}
	}
}

func TestExportErrorsOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.DebugLevel)
		c := &exportErrors{log: zap.New(core)}
		for range 130 {
			c.Handle(errors.New("connection refused"))
			time.Sleep(time.Second)
		}
		if logs.Len() != 3 {
			t.Fatalf("%d lines in 130 s, want 3", logs.Len())
		}
		if n := logs.All()[2].ContextMap()["not_logged"]; n != int64(59) {
			t.Errorf("%v were not logged, want 59", n)
		}
	})
}
