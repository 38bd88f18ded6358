package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"path/filepath"
	"testing"
	"time"
)

// CA is a certificate authority for one test.
type CA struct {
	T    *testing.T
	Dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	Pool *x509.CertPool
	File string // path of the CA certificate
}

// NewCA creates a CA in a temporary directory.
func NewCA(t *testing.T) *CA {
	t.Helper()
	a := &CA{T: t, Dir: t.TempDir(), Pool: x509.NewCertPool()}
	template := certificate("authority")
	template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign
	a.cert, a.key = template, newPrivateKey(t)
	der := a.sign(template, &a.key.PublicKey)
	var err error
	if a.cert, err = x509.ParseCertificate(der); err != nil {
		t.Fatal(err)
	}
	a.Pool.AddCert(a.cert)
	a.File = a.write("ca.pem", "CERTIFICATE", der)
	return a
}

func certificate(name string) *x509.Certificate {
	serial, _ := rand.Int(rand.Reader, big.NewInt(1<<62))
	return &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
}

func newPrivateKey(t *testing.T) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func (a *CA) sign(template *x509.Certificate, key *ecdsa.PublicKey) []byte {
	a.T.Helper()
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key, a.key)
	if err != nil {
		a.T.Fatal(err)
	}
	return der
}

func (a *CA) write(name, kind string, der []byte) string {
	file := filepath.Join(a.Dir, name)
	WriteFile(a.T, file, string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
	return file
}

// Issue writes a certificate with the given common name to <file>.pem and its key to <file>.key. It
// replaces existing files.
func (a *CA) Issue(file, name string) (certFile, keyFile string) {
	a.T.Helper()
	key := newPrivateKey(a.T)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		a.T.Fatal(err)
	}
	keyFile = a.write(file+".key", "PRIVATE KEY", der)
	return a.write(file+".pem", "CERTIFICATE", a.sign(certificate(name), &key.PublicKey)), keyFile
}

// StartProxy is like [Start], but the main listener uses TLS with a certificate from the CA. It
// appends extraSettings to the tls section of the configuration.
func (a *CA) StartProxy(s Config, extraSettings string) *Proxy {
	certFile, keyFile := a.Issue("server", "first")
	s.Server = fmt.Sprintf("tls: {cert_file: %q, key_file: %q%s}", certFile, keyFile, extraSettings)
	return Start(a.T, s)
}

// Handshake connects to p and returns the common name in p's certificate.
func (a *CA) Handshake(p *Proxy, config *tls.Config) (string, error) {
	config.RootCAs = a.Pool
	c, err := tls.DialWithDialer(&net.Dialer{Timeout: Timeout}, "tcp", p.Addr, config)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.ConnectionState().PeerCertificates[0].Subject.CommonName, nil
}
