// Package tracing creates OpenTelemetry spans for requests and exports them over OTLP.
package tracing

import (
	"context"
	"fmt"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// flushTime bounds how long a stop waits for a collector to take the last spans.
const flushTime = 5 * time.Second

// A Tracer makes spans and exports them in the background; a request never waits for that.
// When there are more than the collector takes, the newest are lost.
type Tracer struct {
	provider *sdk.TracerProvider
	tracer   trace.Tracer
}

// New returns nil when nothing is to be traced. It doesn't connect. Besides the
// configuration it heeds OpenTelemetry's own variables for what that does not say, such as
// OTEL_EXPORTER_OTLP_HEADERS and OTEL_RESOURCE_ATTRIBUTES.
func New(cfg Config, version string, log *zap.Logger) (*Tracer, error) {
	if cfg.OTLPEndpoint == "" {
		return nil, nil
	}
	ctx := context.Background()
	about, err := resource.New(ctx,
		resource.WithTelemetrySDK(),
		resource.WithAttributes(attribute.String("service.name", "idemproxy"), attribute.String("service.version", version)),
		resource.WithFromEnv(),
	)
	if err != nil {
		return nil, fmt.Errorf("read OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	exporter, err := newExporter(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("make exporter for tracing.otlp_endpoint: %w", err)
	}
	otel.SetErrorHandler(exportErrorLogger(log)) // the SDK only has a process-wide handler
	provider := sdk.NewTracerProvider(
		sdk.WithBatcher(exporter),
		sdk.WithResource(about),
		sdk.WithSampler(sdk.ParentBased(sdk.TraceIDRatioBased(cfg.SampleRatio))),
	)
	return &Tracer{provider, provider.Tracer("idemproxy", trace.WithInstrumentationVersion(version))}, nil
}

// newExporter makes the exporter that the endpoint's scheme asks for.
func newExporter(ctx context.Context, cfg Config) (sdk.SpanExporter, error) {
	to, err := cfg.target()
	if err != nil {
		return nil, err
	}
	if to.grpc {
		return otlptrace.New(ctx, otlptracegrpc.NewClient(otlptracegrpc.WithEndpointURL(to.url)))
	}
	return otlptrace.New(ctx, otlptracehttp.NewClient(otlptracehttp.WithEndpointURL(to.url)))
}

// Shutdown exports what is left, until ctx ends, but not for longer than flushTime.
func (t *Tracer) Shutdown(ctx context.Context) {
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, flushTime)
	defer cancel()
	if err := t.provider.Shutdown(ctx); err != nil {
		otel.Handle(err)
	}
}

// exportErrorLogger logs export errors at most once a minute, because a collector may be down for hours.
func exportErrorLogger(log *zap.Logger) otel.ErrorHandlerFunc {
	log = zap.New(zapcore.NewSamplerWithOptions(log.Core(), time.Minute, 1, 0))
	return func(err error) { log.Warn("span export failed", zap.Error(err)) }
}
