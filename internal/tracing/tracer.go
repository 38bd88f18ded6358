// Package tracing creates OpenTelemetry spans for requests and exports them over OTLP.
package tracing

import (
	"context"
	"errors"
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

// flushTimeout limits how long Shutdown waits for the collector to accept the remaining spans.
const flushTimeout = 5 * time.Second

// A Tracer creates spans and exports them in the background, without blocking requests. If the
// collector falls behind, new spans are dropped. A Tracer is safe for concurrent use, and a nil
// *Tracer traces nothing.
type Tracer struct {
	provider *sdk.TracerProvider
	tracer   trace.Tracer
}

// New returns a Tracer, or nil if tracing is disabled. It does not connect to the collector.
// Settings that cfg does not cover come from the standard environment variables, such as
// OTEL_EXPORTER_OTLP_HEADERS and OTEL_RESOURCE_ATTRIBUTES.
func New(cfg Config, version string, log *zap.Logger) (*Tracer, error) {
	if cfg.OTLPEndpoint == "" {
		return nil, nil
	}
	ctx := context.Background()
	res, err := resource.New(ctx,
		resource.WithTelemetrySDK(),
		resource.WithAttributes(attribute.String("service.name", "idemproxy"),
			attribute.String("service.version", version)),
		resource.WithFromEnv(),
	)
	if errors.Is(err, resource.ErrPartialResource) { // res has the other attributes
		log.Warn("resource attribute ignored",
			zap.String("hint", "write OTEL_RESOURCE_ATTRIBUTES as key=value pairs, with no comma at the end"))
	} else if err != nil {
		return nil, fmt.Errorf("read OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	exporter, err := newExporter(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("create exporter for tracing.otlp_endpoint: %w", err)
	}
	otel.SetErrorHandler(exportErrorLogger(log)) // the SDK only has a process-wide handler
	provider := sdk.NewTracerProvider(
		sdk.WithBatcher(exporter),
		sdk.WithResource(res),
		sdk.WithSampler(sdk.ParentBased(sdk.TraceIDRatioBased(cfg.SampleRatio))),
	)
	return &Tracer{provider, provider.Tracer("idemproxy", trace.WithInstrumentationVersion(version))}, nil
}

// newExporter returns a gRPC or HTTP exporter, depending on the endpoint's scheme.
func newExporter(ctx context.Context, cfg Config) (sdk.SpanExporter, error) {
	endpoint, err := cfg.parseEndpoint()
	if err != nil {
		return nil, err
	}
	if endpoint.grpc {
		return otlptrace.New(ctx, otlptracegrpc.NewClient(otlptracegrpc.WithEndpointURL(endpoint.url)))
	}
	return otlptrace.New(ctx, otlptracehttp.NewClient(otlptracehttp.WithEndpointURL(endpoint.url)))
}

// Shutdown exports the remaining spans. It gives up when ctx is done, or after five seconds.
func (t *Tracer) Shutdown(ctx context.Context) {
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	if err := t.provider.Shutdown(ctx); err != nil {
		otel.Handle(err)
	}
}

// exportErrorLogger returns a handler that logs export errors at most once a minute, because a
// collector may be down for hours.
func exportErrorLogger(log *zap.Logger) otel.ErrorHandlerFunc {
	log = zap.New(zapcore.NewSamplerWithOptions(log.Core(), time.Minute, 1, 0))
	return func(err error) { log.Warn("span export failed", zap.Error(err)) }
}
