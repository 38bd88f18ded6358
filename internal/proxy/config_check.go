package proxy

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/dedup"
)

// Validate returns what is wrong with the server section.
func (c ServerConfig) Validate() []dedup.Fault {
	var f dedup.Faults
	f.Unless(isAddress(c.Listen), "listen", notAnAddress)
	f.Unless(c.TLS.CertFile == "" || c.TLS.KeyFile != "", "tls.cert_file", "needs tls.key_file beside it")
	f.Unless(c.TLS.KeyFile == "" || c.TLS.CertFile != "", "tls.key_file", "needs tls.cert_file beside it")
	f.Unless(c.TLS.ClientCAFile == "" || c.TLS.CertFile != "", "tls.client_ca_file", "has no effect without tls.cert_file and tls.key_file")
	for path, d := range map[string]time.Duration{
		"read_header_timeout": c.ReadHeaderTimeout, "body_timeout": c.BodyTimeout, "send_timeout": c.SendTimeout,
		"idle_timeout": c.IdleTimeout, "shutdown_grace": c.ShutdownGrace,
	} {
		f.Unless(d > 0, path, "must be more than 0, such as 30s")
	}
	f.Unless(c.DrainDelay >= 0, "drain_delay", "must not be negative")
	f.Unless(c.MaxConnections >= 0, "max_connections", "must not be negative; 0 means no bound")
	isPlain := c.StatusPath != "/" && cleanPath(c.StatusPath) == c.StatusPath && !strings.ContainsAny(c.StatusPath, "?#%{}* ")
	f.Unless(c.StatusPath == "" || isPlain, "status_path", "must be a plain path below /, such as /.idempotency")
	for i, entry := range c.TrustedProxies {
		_, err := trustedRanges(entry)
		f.Unless(err == nil, fmt.Sprintf("trusted_proxies[%d]", i), "%v", err)
	}
	return f
}

// Validate returns what is wrong with the admin section.
func (c AdminConfig) Validate() []dedup.Fault {
	var f dedup.Faults
	f.Unless(c.Listen == "" || isAddress(c.Listen), "listen", notAnAddress)
	requirements := []StoreRequirement{RequireStoreAtStartup, RequireStoreAlways, RequireStoreNever}
	f.Unless(slices.Contains(requirements, c.ReadyRequiresStore), "ready_requires_store", "must be startup, true or false")
	return f
}

const notAnAddress = `must be an address, such as ":8080" or "127.0.0.1:8080"`

func isAddress(s string) bool {
	host, port, err := net.SplitHostPort(s)
	if err == nil {
		_, err = net.DefaultResolver.LookupPort(context.Background(), "tcp", port)
	}
	return err == nil && port != "" && host != "*"
}
