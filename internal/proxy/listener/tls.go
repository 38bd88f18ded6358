package listener

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/proxy/livefile"
)

// TLS are the certificates of the listener, in PEM. Renewed files are taken up
// without a restart.
type TLS struct {
	// CertFile is the certificate, followed by the intermediate ones, in PEM.
	CertFile string `yaml:"cert_file"`
	// KeyFile is its key.
	KeyFile string `yaml:"key_file"`
	// ClientCAFile is a file with the authorities of client certificates, which are then required.
	ClientCAFile string `yaml:"client_ca_file"`
}

// serverTLS returns the TLS of the listener, nil for plain HTTP.
func serverTLS(c TLS, report livefile.Reporter) (*tls.Config, error) {
	if c.CertFile == "" {
		return nil, nil
	}
	pair, err := livefile.KeyPair(report, c.CertFile, c.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("server.tls: %w", err)
	}
	config := &tls.Config{
		MinVersion:     tls.VersionTLS12,
		NextProtos:     []string{"h2", "http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return pair.Get(), nil },
	}
	if c.ClientCAFile == "" {
		return config, nil
	}
	pool, err := livefile.New(report, func() (*x509.CertPool, error) { return setting.ReadCertPool(c.ClientCAFile) }, c.ClientCAFile)
	if err != nil {
		return nil, fmt.Errorf("server.tls: %w", err)
	}
	config.ClientAuth = tls.RequireAndVerifyClientCert
	config.ClientCAs = pool.Get()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		now := config.Clone()
		now.ClientCAs, now.GetConfigForClient = pool.Get(), nil
		return now, nil
	}
	return config, nil
}
