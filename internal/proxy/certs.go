package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	"idemproxy/internal/proxy/livefile"
)

func renewedPair(certFile, keyFile string, report livefile.Reporter) (*livefile.Value[*tls.Certificate], error) {
	return livefile.New(report, func() (*tls.Certificate, error) {
		pair, err := tls.LoadX509KeyPair(certFile, keyFile)
		if err != nil {
			return nil, fmt.Errorf("load certificate %s with key %s: %w", certFile, keyFile, err)
		}
		return &pair, nil
	}, certFile, keyFile)
}

func loadPool(file string) (*x509.CertPool, error) {
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("load certificate authorities: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("load certificate authorities: %s has no certificate in PEM", file)
	}
	return pool, nil
}

// serverTLS returns the TLS of the listener, nil for plain HTTP.
func serverTLS(c ServerTLS, report livefile.Reporter) (*tls.Config, error) {
	if c.CertFile == "" {
		return nil, nil
	}
	pair, err := renewedPair(c.CertFile, c.KeyFile, report)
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
	pool, err := livefile.New(report, func() (*x509.CertPool, error) { return loadPool(c.ClientCAFile) }, c.ClientCAFile)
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
