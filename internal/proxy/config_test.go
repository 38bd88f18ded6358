package proxy

import (
	"strings"
	"testing"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/proxy/health"
	"idemproxy/internal/proxy/listener"
	"idemproxy/internal/proxy/tracing"
)

func TestDefaultConfigs(t *testing.T) {
	for name, faults := range map[string]setting.Errors{
		"server":  DefaultServerConfig().Validate(),
		"admin":   health.DefaultConfig().Validate(),
		"tracing": tracing.DefaultConfig().Validate(),
	} {
		if len(faults) > 0 {
			t.Errorf("the defaults of %s have faults: %v", name, faults)
		}
	}
}

// wantFault wants exactly one fault at path, with a fragment of its message.
func wantFault(t *testing.T, faults setting.Errors, path, fragment string) {
	t.Helper()
	if len(faults) != 1 || faults[0].Path != path || !strings.Contains(faults[0].Message, fragment) {
		t.Errorf("faults %q, want one at %s: …%s…", faults, path, fragment)
	}
}

func TestServerConfigValidate(t *testing.T) {
	for _, tc := range []struct {
		change         func(*ServerConfig)
		path, fragment string
	}{
		{func(c *ServerConfig) { c.Listen = "" }, "listen", "must be an address"},
		{func(c *ServerConfig) { c.Listen = "8080" }, "listen", "must be an address"},
		{func(c *ServerConfig) { c.Listen = "localhost" }, "listen", "must be an address"},
		{func(c *ServerConfig) { c.Listen = "localhost:" }, "listen", "must be an address"},
		{func(c *ServerConfig) { c.Listen = "::1:8080" }, "listen", "must be an address"},
		{func(c *ServerConfig) { c.ReadHeaderTimeout = 0 }, "read_header_timeout", "greater than 0"},
		{func(c *ServerConfig) { c.BodyTimeout = 0 }, "body_timeout", "greater than 0"},
		{func(c *ServerConfig) { c.IdleTimeout = -1 }, "idle_timeout", "greater than 0"},
		{func(c *ServerConfig) { c.ShutdownGrace = 0 }, "shutdown_grace", "greater than 0"},
		{func(c *ServerConfig) { c.DrainDelay = -1 }, "drain_delay", "not be negative"},
		{func(c *ServerConfig) { c.SendTimeout = 0 }, "send_timeout", "greater than 0"},
		{func(c *ServerConfig) { c.MaxConnections = -1 }, "max_connections", "not be negative"},
		{func(c *ServerConfig) { c.TrustedProxies = []string{"private", "public"} }, "trusted_proxies[1]", "must be a CIDR"},
		{func(c *ServerConfig) { c.TrustedProxies = []string{"10.0.0.0/33"} }, "trusted_proxies[0]", "must be a CIDR"},
		{func(c *ServerConfig) { c.TrustedProxies = []string{"Loopback"} }, "trusted_proxies[0]", "must be a CIDR"},
		{func(c *ServerConfig) { c.TrustedProxies = []string{"10.0.0.1:80"} }, "trusted_proxies[0]", "must be a CIDR"},
		{func(c *ServerConfig) { c.TrustedProxies = []string{""} }, "trusted_proxies[0]", "must be a CIDR"},
		{func(c *ServerConfig) { c.TLS.CertFile = "c" }, "tls.cert_file", "requires tls.key_file"},
		{func(c *ServerConfig) { c.TLS.KeyFile = "k" }, "tls.key_file", "requires tls.cert_file"},
		{func(c *ServerConfig) { c.TLS.ClientCAFile = "a" }, "tls.client_ca_file", "no effect"},
	} {
		c := DefaultServerConfig()
		tc.change(&c)
		wantFault(t, c.Validate(), tc.path, tc.fragment)
	}
	c := DefaultServerConfig()
	c.TLS = listener.TLS{CertFile: "c", KeyFile: "k", ClientCAFile: "a"}
	c.TrustedProxies = []string{"loopback", "private", "192.0.2.0/24", "192.0.2.7", "2001:db8::/32", "::1"}
	for _, c.Listen = range []string{":0", "127.0.0.1:8080", "[::1]:8080", "localhost:http", "0.0.0.0:8080"} {
		if faults := c.Validate(); len(faults) > 0 {
			t.Errorf("%s: faults %v", c.Listen, faults)
		}
	}
	if faults := (ServerConfig{DrainDelay: -1}).Validate(); len(faults) != 7 {
		t.Errorf("faults %v, want all at once", faults)
	}
}

func TestAdminConfigValidate(t *testing.T) {
	if faults := (health.Config{ReadyRequiresStore: health.RequireStoreNever}).Validate(); len(faults) > 0 {
		t.Errorf("no admin listener: faults %v", faults)
	}
	wantFault(t, health.Config{Listen: "9090", ReadyRequiresStore: health.RequireStoreAtStartup}.Validate(), "listen", "must be an address")
}
