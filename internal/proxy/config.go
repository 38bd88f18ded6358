package proxy

import (
	"fmt"
	"strings"
	"time"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/proxy/listener"
	"idemproxy/internal/proxy/router"
)

// ServerConfig is the listener that clients reach.
type ServerConfig struct {
	// Listen is the address, as host:port.
	Listen string `yaml:"listen"`
	// TLS makes it HTTPS; without, it speaks plain HTTP/1.1 and h2c.
	TLS listener.TLS `yaml:"tls"`
	// ReadHeaderTimeout bounds the time to receive a request's header.
	ReadHeaderTimeout time.Duration `yaml:"read_header_timeout"`
	// BodyTimeout refuses a guarded request whose body comes at less than 1 KiB a second for so long.
	BodyTimeout time.Duration `yaml:"body_timeout"`
	// SendTimeout ends a response that waits for its client, if this takes less than 1 KiB a second for so long.
	SendTimeout time.Duration `yaml:"send_timeout"`
	// IdleTimeout closes a connection that waits for its next request.
	IdleTimeout time.Duration `yaml:"idle_timeout"`
	// MaxConnections bounds the connections served at once; more wait. 0 means no bound.
	MaxConnections int `yaml:"max_connections"`
	// DrainDelay is how long the proxy goes on serving, not ready, after SIGTERM.
	DrainDelay time.Duration `yaml:"drain_delay"`
	// ShutdownGrace bounds the time for running requests to end and be recorded.
	ShutdownGrace time.Duration `yaml:"shutdown_grace"`
	// StatusPath is a path on which clients can ask about their own keys. Empty means none.
	StatusPath string `yaml:"status_path"`
	// TrustedProxies are those whose X-Forwarded-*, X-Real-IP and Forwarded headers are kept: CIDRs,
	// addresses, "loopback" and "private".
	TrustedProxies []string `yaml:"trusted_proxies"`
}

// DefaultServerConfig has the defaults of the server section.
func DefaultServerConfig() ServerConfig {
	return ServerConfig{
		Listen:            ":8080",
		ReadHeaderTimeout: 10 * time.Second,
		BodyTimeout:       30 * time.Second,
		SendTimeout:       60 * time.Second,
		IdleTimeout:       120 * time.Second,
		ShutdownGrace:     30 * time.Second,
		TrustedProxies:    []string{trustLoopback, trustPrivate},
	}
}

// Validate returns what is wrong with the server section.
func (c ServerConfig) Validate() setting.Errors {
	var f setting.Errors
	f.RequireListenAddress("listen", c.Listen, `":8080" or "127.0.0.1:8080"`)
	f.Require(c.TLS.CertFile == "" || c.TLS.KeyFile != "", "tls.cert_file", "needs tls.key_file beside it")
	f.Require(c.TLS.KeyFile == "" || c.TLS.CertFile != "", "tls.key_file", "needs tls.cert_file beside it")
	f.Require(c.TLS.ClientCAFile == "" || c.TLS.CertFile != "", "tls.client_ca_file", "has no effect without tls.cert_file and tls.key_file")
	for path, d := range map[string]time.Duration{
		"read_header_timeout": c.ReadHeaderTimeout, "body_timeout": c.BodyTimeout, "send_timeout": c.SendTimeout,
		"idle_timeout": c.IdleTimeout, "shutdown_grace": c.ShutdownGrace,
	} {
		f.Require(d > 0, path, "must be more than 0, such as 30s")
	}
	f.Require(c.DrainDelay >= 0, "drain_delay", "must not be negative")
	f.Require(c.MaxConnections >= 0, "max_connections", "must not be negative; 0 means no bound")
	isPlain := c.StatusPath != "/" && router.CleanPath(c.StatusPath) == c.StatusPath && !strings.ContainsAny(c.StatusPath, "?#%{}* ")
	f.Require(c.StatusPath == "" || isPlain, "status_path", "must be a plain path below /, such as /.idempotency")
	for i, entry := range c.TrustedProxies {
		_, err := trustedRanges(entry)
		f.Require(err == nil, fmt.Sprintf("trusted_proxies[%d]", i), "%v", err)
	}
	return f
}
