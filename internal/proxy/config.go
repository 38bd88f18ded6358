package proxy

import "time"

// ServerConfig is the listener that clients reach.
type ServerConfig struct {
	// Listen is the address, as host:port.
	Listen string `yaml:"listen"`
	// TLS makes it HTTPS; without, it speaks plain HTTP/1.1 and h2c.
	TLS ServerTLS `yaml:"tls"`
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

// ServerTLS are the certificates of the listener, in PEM. Renewed files are taken up
// without a restart.
type ServerTLS struct {
	// CertFile is the certificate, followed by the intermediate ones, in PEM.
	CertFile string `yaml:"cert_file"`
	// KeyFile is its key.
	KeyFile string `yaml:"key_file"`
	// ClientCAFile is a file with the authorities of client certificates, which are then required.
	ClientCAFile string `yaml:"client_ca_file"`
}

// AdminConfig is the listener for probes and metrics. Nothing on it changes anything.
type AdminConfig struct {
	// Listen is the address; empty means no admin listener.
	Listen string `yaml:"listen"`
	// ReadyRequiresStore selects when an unusable store makes /readyz fail. With startup, an instance that has a
	// fail-closed route is unready until it has reached the store once. With true, it is unready during every
	// store outage, and with false during none.
	ReadyRequiresStore StoreRequirement `yaml:"ready_requires_store"`
}

// StoreRequirement selects when readiness depends on the store.
type StoreRequirement string

// Values of admin.ready_requires_store.
const (
	RequireStoreAtStartup StoreRequirement = "startup"
	RequireStoreAlways    StoreRequirement = "true"
	RequireStoreNever     StoreRequirement = "false"
)

// UnmarshalText implements encoding.TextUnmarshaler, which lets true and false be written without quotes.
func (r *StoreRequirement) UnmarshalText(text []byte) error {
	*r = StoreRequirement(text)
	return nil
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

// DefaultAdminConfig has the defaults of the admin section.
func DefaultAdminConfig() AdminConfig {
	return AdminConfig{Listen: ":9090", ReadyRequiresStore: RequireStoreAtStartup}
}
