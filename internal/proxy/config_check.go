package proxy

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/config/setting"
)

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
	isPlain := c.StatusPath != "/" && cleanPath(c.StatusPath) == c.StatusPath && !strings.ContainsAny(c.StatusPath, "?#%{}* ")
	f.Require(c.StatusPath == "" || isPlain, "status_path", "must be a plain path below /, such as /.idempotency")
	for i, entry := range c.TrustedProxies {
		_, err := trustedRanges(entry)
		f.Require(err == nil, fmt.Sprintf("trusted_proxies[%d]", i), "%v", err)
	}
	return f
}

// Validate returns what is wrong with the admin section.
func (c AdminConfig) Validate() setting.Errors {
	var f setting.Errors
	if c.Listen != "" {
		f.RequireListenAddress("listen", c.Listen, `":9090" or "127.0.0.1:9090"`)
	}
	requirements := []StoreRequirement{RequireStoreAtStartup, RequireStoreAlways, RequireStoreNever}
	f.Require(slices.Contains(requirements, c.ReadyRequiresStore), "ready_requires_store", "must be startup, true or false")
	return f
}
