package operations

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

const (
	clientTraceID = "4bf92f3577b34da6a3ce929d0e0e4736"
	sampled       = "traceparent: 00-" + clientTraceID + "-00f067aa0ba902b7-01"
	unsampled     = "traceparent: 00-" + clientTraceID + "-00f067aa0ba902b7-00"
)

// forEachCollector runs a test once with an HTTP collector and once with a gRPC collector.
func forEachCollector(t *testing.T, test func(t *testing.T, c *collector)) {
	t.Parallel()
	for name, newCollector := range map[string]func(*testing.T) *collector{"http": newHTTPCollector, "grpc": newGRPCCollector} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newCollector(t))
		})
	}
}

// wantChildren checks the names of parent's child spans and returns the children.
func wantChildren(t *testing.T, all spans, parent *tracepb.Span, want ...string) map[string]*tracepb.Span {
	t.Helper()
	children := all.children(parent)
	if got := slices.Sorted(maps.Keys(children)); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		t.Errorf("span %s: got children %q, want %q", parent.GetName(), got, want)
	}
	return children
}

// wantAttributes checks that span has exactly the wanted attributes. The value "*" matches any
// non-empty value.
func wantAttributes(t *testing.T, span *tracepb.Span, want map[string]string) {
	t.Helper()
	got := attributes(span.GetAttributes())
	for key, value := range want {
		if got[key] != value && (value != "*" || got[key] == "") {
			t.Errorf("%s of span %s is %q, want %q", key, span.GetName(), got[key], value)
		}
	}
	for key := range got {
		if _, expected := want[key]; !expected {
			t.Errorf("span %s has unexpected attribute %s = %q", span.GetName(), key, got[key])
		}
	}
}

func TestSpans(t *testing.T) {
	forEachCollector(t, func(t *testing.T, c *collector) {
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Tracing: "otlp_endpoint: \"" + c.endpoint + "\"", Routes: `
  - {name: payments, path: "/accounts/{id}/payments"}
  - {name: optional, path: /optional, missing_header: pass-through}`})
		headers := []string{sampled, "Tracestate: a=1,b=2", "tracestate: c=3", "baggage: marker-of-the-baggage=1", "baggage: more=2", "Authorization: Bearer marker-of-a-credential"}
		req := harness.Request{Key: harness.NewKey(), Target: "/accounts/marker-of-the-path/payments?q=marker-of-the-query", Body: "marker-of-the-body", Header: headers}
		first := p.Send(t, req).WantFresh(t, 201)
		sent := up.Last(t).Header
		req.Header = headers[5:]
		p.Send(t, req).WantReplayOf(t, first)
		req.Body = "another-marker-of-the-body"
		p.Send(t, req).WantRejected(t, 422, "key_reuse")
		p.Send(t, harness.Request{Target: "/accounts/1/payments"}).WantRejected(t, 400, "missing_key")
		p.Send(t, harness.Request{Target: "/optional"}).WantFresh(t, 201)
		passed := up.Last(t).Header
		p.Send(t, harness.Request{Target: "/unmatched"}).WantFresh(t, 201)
		if got := up.Last(t).Header.Get("Traceparent"); got != "" {
			t.Errorf("unmatched request: got traceparent %q, want none", got)
		}
		up.SetHandler(harness.DropConnection())
		p.Send(t, harness.Request{Target: "/accounts/1/payments", Key: harness.NewKey()}).WantRejected(t, 502, "upstream_failed")
		up.SetHandler(harness.Text(429, ""))
		p.Send(t, harness.Request{Target: "/accounts/1/payments", Key: harness.NewKey()}).WantFresh(t, 429)
		p.Stop()

		all := c.spans()
		requests := all.requests()
		if len(requests) != 7 {
			t.Fatalf("got %d request spans, want 7: %s", len(requests), c.text())
		}
		executed, replayed, reused, missing, through, failed, released := requests[0], requests[1], requests[2], requests[3], requests[4], requests[5], requests[6]
		common := func(outcome, status string, more map[string]string) map[string]string {
			want := map[string]string{
				"http.request.method": "POST", "http.route": "/accounts/{id}/payments", "idemproxy.route": "payments",
				"http.response.status_code": status, "idemproxy.outcome": outcome, "idemproxy.key_hash": "*",
			}
			maps.Copy(want, more)
			return want
		}
		if got := traceparent(executed); !strings.HasPrefix(got, "00-"+clientTraceID) || string(executed.GetParentSpanId()) != "\x00\xf0\x67\xaa\x0b\xa9\x02\xb7" || executed.GetName() != "POST /accounts/{id}/payments" {
			t.Errorf("got span %v, want a child of the client's span, named after the route", executed)
		}
		wantAttributes(t, executed, common("executed", "201", nil))
		parts := wantChildren(t, all, executed, "claim", "upstream", "complete")
		wantAttributes(t, parts["upstream"], map[string]string{"http.response.status_code": "201"})
		if got := sent["Traceparent"]; !slices.Equal(got, []string{traceparent(parts["upstream"])}) {
			t.Errorf("upstream got traceparent %q, want %q", got, traceparent(parts["upstream"]))
		}
		if got := sent["Tracestate"]; !slices.Equal(got, []string{"a=1,b=2,c=3"}) {
			t.Errorf("upstream got tracestate %q, want the client's entries in one header", got)
		}
		if got := sent["Baggage"]; !slices.Equal(got, []string{"marker-of-the-baggage=1", "more=2"}) {
			t.Errorf("upstream got baggage %q, want it unchanged", got)
		}

		wantAttributes(t, replayed, common("replayed", "201", nil))
		wantChildren(t, all, replayed, "claim", "replay")
		if len(replayed.GetParentSpanId()) != 0 || bytes.Equal(replayed.GetTraceId(), executed.GetTraceId()) {
			t.Error("a request without a traceparent did not start a new trace")
		}

		wantAttributes(t, reused, common("rejected", "422", map[string]string{"idemproxy.code": "key_reuse"}))
		wantChildren(t, all, reused, "claim")
		want := common("rejected", "400", map[string]string{"idemproxy.code": "missing_key"})
		delete(want, "idemproxy.key_hash")
		wantAttributes(t, missing, want)
		wantChildren(t, all, missing)
		want = common("passed_through", "201", map[string]string{"http.route": "/optional", "idemproxy.route": "optional"})
		delete(want, "idemproxy.key_hash")
		wantAttributes(t, through, want)
		if part := wantChildren(t, all, through, "upstream")["upstream"]; passed.Get("Traceparent") != traceparent(part) {
			t.Errorf("upstream got traceparent %q, want %q", passed.Get("Traceparent"), traceparent(part))
		}
		wantAttributes(t, failed, common("failed", "502", map[string]string{"idemproxy.code": "upstream_failed", "idemproxy.unknown_cause": "connection"}))
		if part := wantChildren(t, all, failed, "claim", "upstream", "unknown")["upstream"]; part.GetStatus().GetCode() != tracepb.Status_STATUS_CODE_ERROR || failed.GetStatus().GetCode() != tracepb.Status_STATUS_CODE_ERROR {
			t.Error("the spans of a failed request lack the error status")
		}
		wantAttributes(t, released, common("released", "429", nil))
		wantChildren(t, all, released, "claim", "upstream", "release")

		exported := c.text()
		for _, secret := range append(slices.Clone(p.Secrets), "marker-of") {
			if strings.Contains(exported, secret) {
				t.Errorf("the exported spans leak %q", secret)
			}
		}
		resource := attributes(c.received[0].GetResource().GetAttributes())
		if resource["service.name"] != "idemproxy" || resource["service.version"] == "" {
			t.Errorf("got resource attributes %v, want service.name idemproxy and a service.version", resource)
		}
	})
}

// The client's sampling decision overrides sample_ratio. The ratio applies only if the traceparent
// header is missing, invalid, or repeated.
func TestTraceSampling(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		ratio, header string
		exported      bool
		flags         string
	}{
		"parent not sampled":          {"1", unsampled, false, "-00"},
		"parent sampled":              {"0", sampled, true, "-01"},
		"no parent, ratio 0":          {"0", "", false, "-00"},
		"no parent, ratio 1":          {"1", "", true, "-01"},
		"malformed header is ignored": {"0", "traceparent: 00-" + strings.ToUpper(clientTraceID) + "-00f067aa0ba902b7-01", false, "-00"},
		"repeated header is ignored":  {"0", sampled + "\r\n" + sampled, false, "-00"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newHTTPCollector(t)
			up := harness.NewUpstream(t, harness.Created)
			p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Tracing: "otlp_endpoint: \"" + c.endpoint + "\", sample_ratio: " + tc.ratio, Routes: harness.PaymentsRoute})
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			if tc.header != "" {
				req.Header = []string{tc.header}
			}
			p.SendAndReplay(t, req, 201)
			if got := up.Last(t).Header["Traceparent"]; len(got) != 1 || !strings.HasSuffix(got[0], tc.flags) ||
				strings.Contains(got[0], clientTraceID) != (tc.header == sampled || tc.header == unsampled) {
				t.Errorf("upstream got traceparent %q, want one with flags %s that continues a valid parent", got, tc.flags)
			}
			p.Stop()
			if got := c.spans(); (len(got) > 0) != tc.exported {
				t.Errorf("got %d spans, want exported = %v", len(got), tc.exported)
			}
		})
	}
}

// With tracing disabled, trace headers are forwarded unchanged, even if they are malformed.
func TestTracingDisabled(t *testing.T) {
	t.Parallel()
	c := newHTTPCollector(t)
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		// this variable alone does not enable tracing
		Env: []string{"OTEL_EXPORTER_OTLP_ENDPOINT=" + c.endpoint},
	})
	for _, headers := range [][]string{
		nil,
		{sampled, "Tracestate: a=1 , b=2", "Tracestate: ", "Baggage: x = y ;z"},
		{"traceparent: 00-XYZ", "traceparent: ", "tracestate: =", "baggage: ,,"},
	} {
		req := harness.Request{Key: harness.NewKey(), Body: "x", Header: headers}
		p.SendAndReplay(t, req, 201)
		got := up.Last(t).Header
		for _, name := range []string{"Traceparent", "Tracestate", "Baggage"} {
			var want []string
			for _, line := range headers {
				if n, value, _ := strings.Cut(line, ":"); strings.EqualFold(n, name) {
					want = append(want, strings.TrimSpace(value))
				}
			}
			if !slices.Equal(got[name], want) {
				t.Errorf("upstream got %s %q, want %q", name, got[name], want)
			}
		}
	}
	p.Stop()
	if got := c.spans(); len(got) != 0 {
		t.Errorf("got %d spans, want 0", len(got))
	}
}

func TestTrailingCommaInResourceAttributes(t *testing.T) {
	t.Parallel()
	c, up := newHTTPCollector(t), harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Tracing: "otlp_endpoint: \"" + c.endpoint + "\"", Routes: harness.PaymentsRoute,
		Env: []string{"OTEL_RESOURCE_ATTRIBUTES=team=payments,"},
	})
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	up.WantExecutions(t, 1)
	p.AwaitLog(t, "resource attribute ignored")
	p.Stop()

	if len(c.spans()) == 0 {
		t.Fatal("no span was exported")
	}
	if got := attributes(c.received[0].GetResource().GetAttributes()); got["team"] != "payments" || got["service.name"] != "idemproxy" {
		t.Errorf("got resource attributes %v, want team payments and service.name idemproxy", got)
	}
}

// An unreachable or unresponsive collector must not block requests or shutdown.
func TestUnreachableCollectorDoesNotBlock(t *testing.T) {
	t.Parallel()
	for name, endpoint := range map[string]string{
		"http": "http://" + testenv.FreeAddr(), "grpc": testenv.FreeAddr(),
		"http that hangs": "http://" + harness.SilentServer(t), "grpc that hangs": "grpc://" + harness.SilentServer(t),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, harness.Created)
			p := harness.Start(t, harness.Config{
				Store: harness.MemoryStore(), UpstreamURL: up.URL, Tracing: "otlp_endpoint: \"" + endpoint + "\"", Routes: harness.PaymentsRoute,
				Env: []string{"OTEL_BSP_SCHEDULE_DELAY=20", "OTEL_BSP_EXPORT_TIMEOUT=100"},
			})
			for i := range 20 {
				p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
				if i == 10 {
					p.AwaitLog(t, "span export failed")
				}
			}
			p.Stop()
			if n := strings.Count(p.Log.String(), "span export failed"); n != 1 {
				t.Errorf("got %d export warnings, want 1", n)
			}
		})
	}
}

func TestMatchOfErrorIfFailsSpans(t *testing.T) {
	t.Parallel()
	c, up := newHTTPCollector(t), harness.NewUpstream(t, harness.Text(200, `{"error": "failed"}`))
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Tracing: fmt.Sprintf("otlp_endpoint: %q", c.endpoint),
		Routes: harness.PaymentsRoute, Defaults: "error_if: [{json: /error}]",
	})
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 200)
	p.Stop()
	all := c.spans()
	executed, replayed := all.requests()[0], all.requests()[1]
	for _, span := range []*tracepb.Span{executed, all.children(executed)["upstream"], replayed} {
		if span.GetStatus().GetCode() != tracepb.Status_STATUS_CODE_ERROR || attributes(span.GetAttributes())["http.response.status_code"] != "200" {
			t.Errorf("got %v, want an error with the HTTP status 200", span)
		}
	}
}
