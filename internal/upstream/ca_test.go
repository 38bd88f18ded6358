package upstream

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// selfSigned returns a certificate for ip, and its PEM encoding.
func selfSigned(t *testing.T, ip string) (tls.Certificate, []byte) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.ParseIP(ip)}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key},
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// A renewedUpstream is a TLS server whose certificate can be replaced, and a client for it. The
// server's session tickets stay valid.
type renewedUpstream struct {
	*testing.T
	client      *Upstream
	server      *httptest.Server
	caFile      string
	modified    time.Time
	certificate atomic.Pointer[tls.Certificate]
	resumed     atomic.Bool // the latest request came over a resumed session
	reports     atomic.Int64
}

func newRenewedUpstream(t *testing.T, version uint16, certificate tls.Certificate, ca []byte) *renewedUpstream {
	u := &renewedUpstream{T: t, caFile: filepath.Join(t.TempDir(), "ca.pem"), modified: time.Now()}
	u.certificate.Store(&certificate)
	u.writeCA(ca)

	u.server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		u.resumed.Store(r.TLS.DidResume)
		w.Header().Set("Connection", "close")
	}))
	u.server.Config.ErrorLog = log.New(io.Discard, "", 0)
	u.server.EnableHTTP2 = true
	u.server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{
			Certificates: []tls.Certificate{*u.certificate.Load()}, MaxVersion: version,
			NextProtos: []string{"h2", "http/1.1"},
		}, nil
	}}
	u.server.StartTLS()
	t.Cleanup(u.server.Close)

	config := DefaultConfig()
	config.URL = u.server.URL
	config.TLS.CAFile = u.caFile
	var err error
	u.client, err = New(config, func([]string, error) { u.reports.Add(1) })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(u.client.Close)
	return u
}

func (u *renewedUpstream) writeCA(text []byte) {
	u.modified = u.modified.Add(time.Minute)
	if err := errors.Join(os.WriteFile(u.caFile, text, 0o600), os.Chtimes(u.caFile, u.modified, u.modified)); err != nil {
		u.Fatal(err)
	}
}

// tryAll opens each kind of connection, and returns the errors by kind.
func (u *renewedUpstream) tryAll() map[string]error {
	send := func(transport http.RoundTripper, contentType string) error {
		defer u.client.Close() // so that the next request needs a new connection
		req := request(u.T, u.client, "POST", "/", "x")
		req.Header.Set("Content-Type", contentType)
		res, err := transport.RoundTrip(req)
		if err != nil {
			return err
		}
		_, _ = io.Copy(io.Discard, res.Body)
		return res.Body.Close()
	}
	probe := func(target Target) error {
		_, err := u.client.Probe(u.Context(), target)
		return err
	}
	return map[string]error{
		"HTTP/1.1":           send(u.client.Guarded, "text/plain"),
		"HTTP/2":             send(u.client.Guarded, "application/grpc"),
		"unguarded HTTP/1.1": send(u.client.Unguarded, "text/plain"),
		"unguarded HTTP/2":   send(u.client.Unguarded, "application/grpc"),
		"HTTP/1.1 probe":     probe(Target{}),
		"HTTP/2 probe":       probe(Target{HTTP2: true}),
	}
}

func (u *renewedUpstream) wantAll(situation string, accepted bool) {
	u.Helper()
	for kind, err := range u.tryAll() {
		if (err == nil) != accepted {
			u.Errorf("%s, %s: got error %v, want success: %t", situation, kind, err, accepted)
		}
	}
}

func TestCAFileIsReloaded(t *testing.T) {
	t.Parallel()
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			t.Parallel()
			old, oldCA := selfSigned(t, "127.0.0.1")
			renewed, renewedCA := selfSigned(t, "127.0.0.1")
			otherName, otherCA := selfSigned(t, "127.0.0.2")
			u := newRenewedUpstream(t, version, old, oldCA)
			u.wantAll("at first", true)
			if !u.resumed.Load() {
				t.Fatal("no session was resumed, so the test proves nothing about resumption")
			}

			halfWritten := slices.Concat(otherCA, renewedCA[:len(renewedCA)/2])
			for _, broken := range [][]byte{[]byte("broken"), halfWritten} {
				before := u.reports.Load()
				u.writeCA(broken)
				testenv.Eventually(t, "a report", func() bool {
					u.wantAll("broken file", true)
					return u.reports.Load() > before
				})
			}

			u.writeCA(append(renewedCA, otherCA...))
			testenv.Eventually(t, "the new file to apply", func() bool { return u.tryAll()["HTTP/1.1"] != nil })
			u.wantAll("replaced authority", false)
			u.certificate.Store(&otherName)
			u.wantAll("another name", false)
			u.certificate.Store(&renewed)
			u.wantAll("renewed certificate", true)
		})
	}
}
