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

// Names of a request's child spans.
const (
	SpanClaim    = "claim"    // claiming the key in the store
	SpanUpstream = "upstream" // from forwarding the request to the end of the response
	SpanComplete = "complete" // storing the response
	SpanUnknown  = "unknown"  // storing an unknown outcome
	SpanRelease  = "release"  // releasing the key of a request that was not executed
	SpanReplay   = "replay"   // sending a recorded response
)

// A Span is a traced request or one of its steps. A nil *Span means that the request is not traced;
// all methods are no-ops on a nil *Span.
type Span struct {
	tracer trace.Tracer
	ctx    context.Context // carries only the span, not the request's values or cancellation
	span   trace.Span
}

// Start starts the server span for a request, continuing the client's trace if there is one. It
// returns nil if t is nil.
//
// Spans never contain client-supplied data: they use the rule's pattern instead of the path, and a
// hash instead of the key.
func (t *Tracer) Start(r *http.Request, rule *policy.Rule) *Span {
	if t == nil {
		return nil
	}
	ctx := context.Background()
	// Multiple traceparent headers are invalid, but tracestate may be split across several headers
	// (W3C Trace Context, section 3.3).
	if parent := r.Header["Traceparent"]; len(parent) == 1 {
		ctx = propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{
			"traceparent": parent[0],
			"tracestate":  strings.Join(r.Header["Tracestate"], ","),
		})
	}
	method := strings.ToUpper(r.Method) // rules list methods in uppercase
	if !slices.Contains(rule.Methods, method) {
		// matched through a method override; _OTHER is OpenTelemetry's placeholder
		method = "_OTHER"
	}
	ctx, s := t.tracer.Start(ctx, method+" "+rule.Path, trace.WithSpanKind(trace.SpanKindServer), trace.WithAttributes(
		attribute.String("http.request.method", method),
		attribute.String("http.route", rule.Path),
		attribute.String("idemproxy.route", rule.Name),
	))
	return &Span{t.tracer, ctx, s}
}

// Child starts a child span. The caller must call End or EndWithStatus on it.
func (s *Span) Child(name string) *Span {
	if s == nil {
		return nil
	}
	var options []trace.SpanStartOption
	if name == SpanUpstream {
		options = append(options, trace.WithSpanKind(trace.SpanKindClient))
	}
	ctx, inner := s.tracer.Start(s.ctx, name, options...)
	return &Span{s.tracer, ctx, inner}
}

// Inject replaces the trace context headers in h, making s the parent of the upstream's spans.
// Baggage is left unchanged.
func (s *Span) Inject(h http.Header) {
	if s == nil {
		return
	}
	h.Del("Traceparent")
	h.Del("Tracestate")
	propagation.TraceContext{}.Inject(s.ctx, propagation.HeaderCarrier(h))
}

// End ends the span and marks it as failed if err is not nil. The error message is not sent to the
// collector.
func (s *Span) End(err error) { s.EndWithStatus(0, err != nil) }

// EndWithStatus ends the span of an HTTP request. The status argument is 0 if there was no
// response.
func (s *Span) EndWithStatus(status int, failed bool) {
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

// SetError gives the span the status Error, whatever its HTTP status turns out to be.
func (s *Span) SetError(description string) {
	if s != nil {
		s.span.SetStatus(codes.Error, description)
	}
}

// EndRequest ends a span started by Tracer.Start. The code, keyHash, and unknownCause arguments are
// omitted from the span if they are empty.
func (s *Span) EndRequest(status int, outcome, code, keyHash, unknownCause string) {
	if s == nil {
		return
	}
	s.span.SetAttributes(
		attribute.Int("http.response.status_code", status),
		attribute.String("idemproxy.outcome", outcome),
	)
	setIfNotEmpty := func(key, value string) {
		if value != "" {
			s.span.SetAttributes(attribute.String(key, value))
		}
	}
	setIfNotEmpty("idemproxy.code", code)
	setIfNotEmpty("idemproxy.key_hash", keyHash)
	setIfNotEmpty("idemproxy.unknown_cause", unknownCause)
	if status >= 500 || unknownCause != "" {
		s.span.SetStatus(codes.Error, code)
	}
	s.span.End()
}

// TraceID returns the hexadecimal ID of the trace that a request belongs to, or "" if there is
// none. If tracing is disabled, s is nil, and the ID comes from a valid traceparent header.
func TraceID(s *Span, r *http.Request) string {
	var parent trace.SpanContext
	switch {
	case s != nil:
		parent = s.span.SpanContext()
	case len(r.Header["Traceparent"]) == 1:
		parent = trace.SpanContextFromContext(propagation.TraceContext{}.Extract(context.Background(),
			propagation.HeaderCarrier(r.Header)))
	}
	if !parent.HasTraceID() {
		return ""
	}
	return parent.TraceID().String()
}
