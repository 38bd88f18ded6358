package tracing

import (
	"errors"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
)

// wantFault wants exactly one fault at path, with a fragment of its message.
func wantFault(t *testing.T, faults setting.Errors, path, fragment string) {
	t.Helper()
	if len(faults) != 1 || faults[0].Path != path || !strings.Contains(faults[0].Message, fragment) {
		t.Errorf("faults %q, want one at %s: …%s…", faults, path, fragment)
	}
}

func TestTracingTarget(t *testing.T) {
	for endpoint, want := range map[string]collector{
		"http://c:4318":            {url: "http://c:4318/v1/traces"},
		"https://c":                {url: "https://c/v1/traces"},
		"https://c/otlp/":          {url: "https://c/otlp/v1/traces"},
		"https://c/x/v1/traces":    {url: "https://c/x/v1/traces"},
		"http://[::1]:4318":        {url: "http://[::1]:4318/v1/traces"},
		"c:4317":                   {grpc: true, url: "http://c:4317"},
		"c":                        {grpc: true, url: "http://c:4317"},
		"127.0.0.1:9":              {grpc: true, url: "http://127.0.0.1:9"},
		"grpc://c":                 {grpc: true, url: "http://c:4317"},
		"grpcs://c:443/":           {grpc: true, url: "https://c:443"},
		"grpc://[::1]":             {grpc: true, url: "http://[::1]:4317"},
		"https://collector.svc:80": {url: "https://collector.svc:80/v1/traces"},
	} {
		cfg := Config{OTLPEndpoint: endpoint, SampleRatio: 1}
		if got, err := cfg.target(); err != nil || got != want {
			t.Errorf("%s: %+v, %v; want %+v", endpoint, got, err, want)
		}
		if faults := cfg.Validate(); len(faults) > 0 {
			t.Errorf("%s: %v", endpoint, faults)
		}
	}
	for endpoint, fragment := range map[string]string{
		"ftp://c":           "must begin with",
		"http://u:p@c":      "no user or password",
		"http://c/?k=v":     "neither query nor fragment",
		"http://":           "has no host",
		":4317":             "has no host",
		"grpc://c:4317/x":   "gRPC has no path",
		"http://c:port":     "not an endpoint",
		"http://c\x00:4317": "not an endpoint",
	} {
		wantFault(t, Config{OTLPEndpoint: endpoint, SampleRatio: 1}.Validate(), "otlp_endpoint", fragment)
	}
	for _, ratio := range []float64{-0.1, 1.1, math.NaN(), math.Inf(1)} {
		wantFault(t, Config{OTLPEndpoint: "c", SampleRatio: ratio}.Validate(), "sample_ratio", "from 0 to 1")
	}
	wantFault(t, Config{SampleRatio: 0.5}.Validate(), "sample_ratio", "no effect")
}

// Without tracing a request pays for nothing.
func TestNoTracingCostsNothing(t *testing.T) {
	r := httptest.NewRequest(http.MethodPost, "/pay", nil)
	r.Header.Set("Traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")
	rule := &policy.Rule{}
	var disabled *Tracer
	allocated := testing.AllocsPerRun(100, func() {
		request := disabled.Start(r, rule)
		request.Child(SpanClaim).End(nil)
		upstream := request.Upstream()
		upstream.Inject(r.Header)
		upstream.EndUpstream(201, false)
		request.Replay([24]byte{1}).End(nil)
		if upstream.ID() != ([24]byte{}) {
			t.Error("a span that is not there has an id")
		}
		request.Finish(201, "executed", "", "", "")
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
	traces := &Tracer{tracer: sdk.NewTracerProvider(sdk.WithSpanProcessor(spans)).Tracer("")}
	rule := &policy.Rule{Path: "/pay", Methods: []string{"POST"}}
	for method, want := range map[string]string{"post": "POST /pay", "SEKRIT": "_OTHER /pay"} {
		traces.Start(httptest.NewRequest(method, "/pay", nil), rule).End(nil)
		if got := spans.Ended()[len(spans.Ended())-1].Name(); got != want {
			t.Errorf("the span of %s is %s, want %s", method, got, want)
		}
	}
}

func TestExportErrorsOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.DebugLevel)
		c := exportErrorLogger(zap.New(core))
		for range 130 {
			c.Handle(errors.New("connection refused"))
			time.Sleep(time.Second)
		}
		if logs.Len() != 3 {
			t.Fatalf("%d lines in 130 s, want 3", logs.Len())
		}
	})
}
