package setting

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
)

// ReadCertPool reads a PEM file of CA certificates.
func ReadCertPool(file string) (*x509.CertPool, error) {
	pem, err := ReadText(file)
	if err != nil {
		return nil, fmt.Errorf("load certificate authorities: %w", err)
	}
	// The pool would silently skip the last certificate of a bundle that is still being written.
	if bytes.LastIndex(pem, []byte("-----BEGIN")) > bytes.LastIndex(pem, []byte("-----END")) {
		return nil, fmt.Errorf("load certificate authorities: %s ends in the middle of a certificate", file)
	}

	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("load certificate authorities: %s contains no PEM certificate", file)
	}
	return pool, nil
}

// ReadKeyPair reads a certificate chain and its private key from PEM files.
func ReadKeyPair(certFile, keyFile string) (*tls.Certificate, error) {
	cert, certErr := ReadText(certFile)
	key, keyErr := ReadText(keyFile)
	pair, err := tls.X509KeyPair(cert, key)
	if err := cmp.Or(certErr, keyErr, err); err != nil {
		return nil, fmt.Errorf("load certificate %s with key %s: %w", certFile, keyFile, err)
	}
	return &pair, nil
}
