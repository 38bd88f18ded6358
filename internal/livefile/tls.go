package livefile

import (
	"crypto/tls"
	"crypto/x509"

	"idemproxy/internal/setting"
)

// A ClientTLS is a client's TLS configuration whose CA certificates are reloaded when their file
// changes. It is safe for concurrent use.
type ClientTLS struct {
	base  *tls.Config
	roots *Value[*x509.CertPool] // nil for the system's roots
}

// NewClientTLS returns base with the CA certificates in caFile, or with the system's roots if
// caFile is empty. The caller must not change base afterward.
func NewClientTLS(report Reporter, base *tls.Config, caFile string) (*ClientTLS, error) {
	if caFile == "" {
		return &ClientTLS{base: base}, nil
	}
	roots, err := New(report, func() (*x509.CertPool, error) { return setting.ReadCertPool(caFile) }, caFile)
	if err != nil {
		return nil, err
	}
	return &ClientTLS{base: base, roots: roots}, nil
}

// Config returns the configuration for one new connection, which the caller may change.
//
// A session cache in the base configuration is safe to keep, because crypto/tls resumes a session
// only if its chain still ends in one of the RootCAs.
func (c *ClientTLS) Config() *tls.Config {
	config := c.base.Clone()
	if c.roots != nil {
		config.RootCAs = c.roots.Get()
	}
	return config
}
