package tracing

import (
	"cmp"
	"errors"
	"net"
	"net/url"
	"strings"

	"idemproxy/internal/setting"
)

// Config configures OpenTelemetry tracing.
type Config struct {
	// OTLPEndpoint is the address of the collector. Use http:// or https:// for OTLP over HTTP,
	// host:port or grpc:// for gRPC without TLS, and grpcs:// for gRPC with TLS. An empty value
	// disables tracing.
	OTLPEndpoint string `yaml:"otlp_endpoint"`
	// SampleRatio is the fraction of new traces to export, from 0 to 1. Requests that are already
	// part of a trace follow the client's sampling decision.
	SampleRatio float64 `yaml:"sample_ratio"`
}

// DefaultConfig returns the defaults for the tracing section.
func DefaultConfig() Config { return Config{SampleRatio: 1} }

// Validate returns all validation errors in the tracing section.
func (c Config) Validate() setting.Errors {
	var errs setting.Errors
	if c.OTLPEndpoint != "" {
		_, err := c.parseEndpoint()
		errs.Require(err == nil, "otlp_endpoint", "%v", err)
	}
	inRange := c.SampleRatio >= 0 && c.SampleRatio <= 1 // false for NaN
	errs.Require(inRange, "sample_ratio", "must be a number between 0 and 1, such as 0.1")
	if inRange && c.SampleRatio != 1 && c.OTLPEndpoint == "" {
		errs.Add("sample_ratio", "has no effect without tracing.otlp_endpoint")
	}
	return errs
}

// A collector is a parsed OTLP endpoint.
type collector struct {
	grpc bool
	url  string // https:// with TLS, otherwise http://; includes tracesPath unless grpc is set
}

// tracesPath is the OTLP/HTTP path for spans, relative to the endpoint.
const tracesPath = "/v1/traces"

// parseEndpoint parses OTLPEndpoint. Its errors omit the value, which may contain credentials.
func (c Config) parseEndpoint() (collector, error) {
	endpoint := c.OTLPEndpoint
	if !strings.Contains(endpoint, "://") {
		endpoint = "grpc://" + endpoint
	}
	grpcSchemes := map[string]string{"grpc": "http://", "grpcs": "https://"}
	u, err := url.Parse(endpoint)
	switch {
	case err != nil:
	case u.User != nil:
		return collector{}, errors.New("must not contain a user name or password; use OTEL_EXPORTER_OTLP_HEADERS to authenticate to the collector")
	case u.Hostname() == "", u.RawQuery != "", u.Fragment != "":
	case u.Scheme == "http", u.Scheme == "https":
		if !strings.HasSuffix(u.Path, tracesPath) {
			u = u.JoinPath(tracesPath)
		}
		return collector{url: u.String()}, nil
	case grpcSchemes[u.Scheme] != "" && strings.Trim(u.Path, "/") == "":
		return collector{
			grpc: true, url: grpcSchemes[u.Scheme] + net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "4317")),
		}, nil
	}
	return collector{}, errors.New("is not a valid endpoint; use http://host:4318, https://…, host:4317, grpc://…, or grpcs://…, with no query, and with a path only for HTTP")
}
