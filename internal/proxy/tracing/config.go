package tracing

import (
	"errors"
	"net"
	"net/url"
	"strings"

	"idemproxy/internal/config/setting"
)

// Config says where the spans of requests go.
type Config struct {
	// OTLPEndpoint is the collector: http:// or https:// for OTLP over HTTP, host:port or
	// grpc:// for gRPC without TLS, grpcs:// for gRPC with TLS. Empty means no tracing.
	OTLPEndpoint string `yaml:"otlp_endpoint"`
	// SampleRatio is how many of the traces that begin here are exported, from 0 to 1. If a client began a
	// trace, its own decision counts.
	SampleRatio float64 `yaml:"sample_ratio"`
}

// DefaultConfig has the defaults of the tracing section.
func DefaultConfig() Config { return Config{SampleRatio: 1} }

// Validate returns what is wrong with the tracing section.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	if c.OTLPEndpoint != "" {
		_, err := c.target()
		f.Require(err == nil, "otlp_endpoint", "%v", err)
	}
	inRange := c.SampleRatio >= 0 && c.SampleRatio <= 1 // no number is not
	f.Require(inRange, "sample_ratio", "must be from 0 to 1, such as 0.1")
	f.Require(!inRange || c.SampleRatio == 1 || c.OTLPEndpoint != "", "sample_ratio", "has no effect without tracing.otlp_endpoint")
	return f
}

// A collector is where spans go.
type collector struct {
	grpc bool
	url  string // https:// for TLS, http:// without; over HTTP with the path of the traces
}

// tracesPath is where OTLP over HTTP takes spans, below the endpoint.
const tracesPath = "/v1/traces"

// target reads the endpoint. Its errors never repeat it.
func (c Config) target() (collector, error) {
	endpoint := c.OTLPEndpoint
	if !strings.Contains(endpoint, "://") {
		endpoint = "grpc://" + endpoint
	}
	u, err := url.Parse(endpoint)
	switch {
	case err != nil:
		return collector{}, errors.New("not an endpoint: use http://host:4318, https://…, host:4317, grpc://… or grpcs://…")
	case u.User != nil:
		return collector{}, errors.New("must hold no user or password; headers for the collector come from OTEL_EXPORTER_OTLP_HEADERS")
	case u.RawQuery != "" || u.Fragment != "":
		return collector{}, errors.New("must have neither query nor fragment")
	case u.Hostname() == "":
		return collector{}, errors.New("has no host: use http://host:4318 or host:4317")
	}
	switch u.Scheme {
	case "http", "https":
		if !strings.HasSuffix(u.Path, tracesPath) {
			u = u.JoinPath(tracesPath)
		}
		return collector{url: u.String()}, nil
	case "grpc", "grpcs":
		if strings.Trim(u.Path, "/") != "" {
			return collector{}, errors.New("must end after the host and port: gRPC has no path")
		}
		if u.Port() == "" {
			u.Host = net.JoinHostPort(u.Hostname(), "4317")
		}
		return collector{grpc: true, url: map[string]string{"grpc": "http://", "grpcs": "https://"}[u.Scheme] + u.Host}, nil
	default:
		return collector{}, errors.New("must begin with http://, https://, grpc:// or grpcs://, or be host:port")
	}
}
