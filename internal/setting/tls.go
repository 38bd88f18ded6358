package setting

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
)

// ReadCertPool reads a PEM file of CA certificates.
func ReadCertPool(file string) (*x509.CertPool, error) {
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("load certificate authorities: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("load certificate authorities: %s contains no PEM certificate", file)
	}
	return pool, nil
}

// ReadKeyPair reads a certificate chain and its private key from PEM files.
func ReadKeyPair(certFile, keyFile string) (*tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("load certificate %s with key %s: %w", certFile, keyFile, err)
	}
	return &pair, nil
}
