package tracing

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"idemproxy/internal/dedup/policy"
)

// Spans of a request, below the one that is the request's own.
const (
	SpanClaim    = "claim"    // asking the store what becomes of a key
	spanUpstream = "upstream" // from sending the request to the whole response
	SpanComplete = "complete" // telling the store the response
	SpanUnknown  = "unknown"  // telling it that nobody knows the outcome
	SpanRelease  = "release"  // telling it that nothing was executed
	spanReplay   = "replay"   // responding with a record
)

// A Span is a part of a request in a trace. A nil span is that of a request that is not
// traced, and does nothing.
//
// What it carries was chosen by the configuration or by the proxy, never by a client: the
// rule's pattern instead of the path, a hash instead of the key.
type Span struct {
	tracer trace.Tracer
	ctx    context.Context // it holds the span, and nothing of the request
	span   trace.Span
}

// Start begins the span of a request, within the trace that the client began, if it did.
func (t *Tracer) Start(r *http.Request, rule *policy.Rule) *Span {
	if t == nil {
		return nil
	}
	ctx := context.Background()
	// More than one traceparent is none; tracestate may come in parts (Trace Context, 3.3).
	if parent := r.Header["Traceparent"]; len(parent) == 1 {
		ctx = propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{
			"traceparent": parent[0],
			"tracestate":  strings.Join(r.Header["Tracestate"], ","),
		})
	}
	method := strings.ToUpper(r.Method) // as the rule has it
	if !slices.Contains(rule.Methods, method) {
		method = "_OTHER" // by OpenTelemetry's conventions; a header named the rule's method
	}
	ctx, s := t.tracer.Start(ctx, method+" "+rule.Path, trace.WithSpanKind(trace.SpanKindServer), trace.WithAttributes(
		attribute.String("http.request.method", method),
		attribute.String("http.route", rule.Path),
		attribute.String("idemproxy.route", rule.Name),
	))
	return &Span{t.tracer, ctx, s}
}

// Child begins a span within this one.
func (s *Span) Child(name string, options ...trace.SpanStartOption) *Span {
	if s == nil {
		return nil
	}
	ctx, inner := s.tracer.Start(s.ctx, name, options...)
	return &Span{s.tracer, ctx, inner}
}

// Upstream begins the span of the upstream's part.
func (s *Span) Upstream() *Span {
	if s == nil {
		return nil
	}
	return s.Child(spanUpstream, trace.WithSpanKind(trace.SpanKindClient))
}

// Replay begins the span of a replay. It links to that of the execution.
func (s *Span) Replay(of [24]byte) *Span {
	if s == nil {
		return nil
	}
	if of == [24]byte{} {
		return s.Child(spanReplay)
	}
	execution := trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: trace.TraceID(of[:16]), SpanID: trace.SpanID(of[16:]), TraceFlags: trace.FlagsSampled, Remote: true,
	})
	return s.Child(spanReplay, trace.WithLinks(trace.Link{SpanContext: execution}))
}

// ID names the span for links to it; it is zero if nobody will see the span.
func (s *Span) ID() (id [24]byte) {
	if s == nil || !s.span.SpanContext().IsSampled() {
		return id
	}
	t, own := s.span.SpanContext().TraceID(), s.span.SpanContext().SpanID()
	copy(id[copy(id[:], t[:]):], own[:])
	return id
}

// Inject makes the span the parent of what the upstream does. Baggage passes as it came.
func (s *Span) Inject(h http.Header) {
	if s == nil {
		return
	}
	h.Del("Traceparent")
	h.Del("Tracestate")
	propagation.TraceContext{}.Inject(s.ctx, propagation.HeaderCarrier(h))
}

// End ends a span. What an error says is for the log.
func (s *Span) End(err error) {
	if s == nil {
		return
	}
	if err != nil {
		s.span.SetStatus(codes.Error, "")
	}
	s.span.End()
}

// EndUpstream ends the span of the upstream's part.
func (s *Span) EndUpstream(status int, failed bool) {
	if s == nil {
		return
	}
	if status != 0 {
		s.span.SetAttributes(attribute.Int("http.response.status_code", status))
	}
	if failed || status >= 500 {
		s.span.SetStatus(codes.Error, "")
	}
	s.span.End()
}

// Finish ends the span of a request.
func (s *Span) Finish(status int, outcome, code, keyHash, unknownCause string) {
	if s == nil {
		return
	}
	s.span.SetAttributes(
		attribute.Int("http.response.status_code", status),
		attribute.String("idemproxy.outcome", outcome),
	)
	text := func(key, value string) {
		if value != "" {
			s.span.SetAttributes(attribute.String(key, value))
		}
	}
	text("idemproxy.code", code)
	text("idemproxy.key_hash", keyHash)
	text("idemproxy.unknown_cause", unknownCause)
	if status >= 500 || unknownCause != "" {
		s.span.SetStatus(codes.Error, code)
	}
	s.span.End()
}
