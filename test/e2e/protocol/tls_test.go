package protocol

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func keyPair(a *harness.CA, file, name string) tls.Certificate {
	a.T.Helper()
	pair, err := tls.LoadX509KeyPair(a.Issue(file, name))
	if err != nil {
		a.T.Fatal(err)
	}
	return pair
}

// secure is a client of HTTPS.
func secure(t *testing.T, config *tls.Config, h2 bool) *http.Client {
	var protocols http.Protocols
	protocols.SetHTTP1(!h2)
	protocols.SetHTTP2(h2)
	transport := &http.Transport{TLSClientConfig: config, Protocols: &protocols}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: harness.Timeout}
}

func securePost(t *testing.T, c *http.Client, p *harness.Proxy, key string) (*http.Response, error) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), "POST", "https://"+p.Addr+"/pay", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Idempotency-Key", key)
	res, err := c.Do(req)
	if err == nil {
		_, err = io.Copy(io.Discard, res.Body)
		res.Body.Close()
	}
	return res, err
}

// With certificates the listener speaks HTTP/1.1 and HTTP/2 by ALPN, and no old TLS.
func TestFaithfulTLSListener(t *testing.T) {
	t.Parallel()
	a, up := harness.NewCA(t), harness.NewUpstream(t, harness.Created)
	p := a.StartProxy(harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}, "")
	k := harness.NewKey()
	for i, h2 := range []bool{false, true} {
		res, err := securePost(t, secure(t, &tls.Config{RootCAs: a.Pool}, h2), p, k)
		if err != nil {
			t.Fatal(err)
		}
		if (res.ProtoMajor == 2) != h2 || res.StatusCode != 201 || (res.Header.Get(harness.ReplayHeader) == "true") != (i > 0) || res.TLS.Version != tls.VersionTLS13 {
			t.Errorf("over %s: %d, %v", res.Proto, res.StatusCode, res.Header)
		}
	}
	up.WantExecutions(t, 1)
	if got := up.Last(t).Header.Get("X-Forwarded-Proto"); got != "https" {
		t.Errorf("X-Forwarded-Proto %q", got)
	}
	p.AddSecrets("protocol-0123456789")
	if _, err := a.Handshake(p, &tls.Config{NextProtos: []string{"protocol-0123456789"}}); err == nil {
		t.Error("an unknown protocol was taken")
	}
	for version, fine := range map[uint16]bool{tls.VersionTLS10: false, tls.VersionTLS11: false, tls.VersionTLS12: true, tls.VersionTLS13: true} {
		_, err := a.Handshake(p, &tls.Config{MinVersion: version, MaxVersion: version})
		if (err == nil) != fine {
			t.Errorf("%s: %v", tls.VersionName(version), err)
		}
	}
}

// Clients without a certificate of the right authority reach nothing.
func TestFaithfulTLSClientCertificates(t *testing.T) {
	t.Parallel()
	a, stranger, up := harness.NewCA(t), harness.NewCA(t), harness.NewUpstream(t, harness.Created)
	p := a.StartProxy(harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}, fmt.Sprintf(", client_ca_file: %q", a.File))
	for name, certs := range map[string][]tls.Certificate{"none": nil, "a stranger's": {keyPair(stranger, "client", "client")}} {
		for _, h2 := range []bool{false, true} {
			if res, err := securePost(t, secure(t, &tls.Config{RootCAs: a.Pool, Certificates: certs}, h2), p, harness.NewKey()); err == nil {
				t.Errorf("with the certificate %s: %v", name, res)
			}
		}
	}
	up.WantExecutions(t, 0)
	for _, h2 := range []bool{false, true} {
		res, err := securePost(t, secure(t, &tls.Config{RootCAs: a.Pool, Certificates: []tls.Certificate{keyPair(a, "client", "client")}}, h2), p, harness.NewKey())
		if err != nil || res.StatusCode != 201 || (res.ProtoMajor == 2) != h2 {
			t.Errorf("%v, %v", res, err)
		}
	}
	up.WantExecutions(t, 2)
}

// A renewed certificate is served without a restart, and half of a renewal does no harm.
func TestFaithfulTLSRenewal(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	half, whole := harness.NewCA(t), harness.NewCA(t)
	p, q := half.StartProxy(s, ""), whole.StartProxy(s, "")
	shows := func(a *harness.CA, p *harness.Proxy, want string) bool {
		name, err := a.Handshake(p, &tls.Config{})
		if err != nil {
			t.Fatal(err)
		}
		return name == want
	}
	harness.WriteFile(t, filepath.Join(half.Dir, "server.pem"), "-----BEGIN CERTIFICATE-----\nAAAA")
	for _, name := range []string{"second", "third"} { // by the third one both have looked at their files
		whole.Issue("server", name)
		harness.Eventually(t, "showing the renewed one", func() bool {
			if !shows(half, p, "first") {
				t.Fatal("half of a renewal is taken up")
			}
			return shows(whole, q, name)
		})
	}
	half.Issue("server", "second")
	harness.Eventually(t, "showing the renewed one", func() bool { return shows(half, p, "second") })
}

// secureUpstream speaks HTTPS, and wants a certificate of this authority.
func secureUpstream(t *testing.T, a *harness.CA, name string) *harness.Upstream {
	t.Helper()
	l := harness.Listen(t)
	u := &harness.Upstream{Addr: l.Addr().String(), Handler: harness.Created}
	u.URL = "https://" + u.Addr
	u.Server = &http.Server{Handler: u, ReadHeaderTimeout: harness.Timeout, ErrorLog: log.New(io.Discard, "", 0)}
	config := &tls.Config{Certificates: []tls.Certificate{keyPair(a, "upstream", name)}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: a.Pool}
	go u.Server.Serve(tls.NewListener(l, config))
	t.Cleanup(func() { u.Server.Close() })
	return u
}

// An https upstream is verified, and shown our certificate. If either fails nothing was
// sent, and the key is free.
func TestFaithfulTLSUpstream(t *testing.T) {
	t.Parallel()
	s, a, stranger := harness.RedisStore(t), harness.NewCA(t), harness.NewCA(t)
	certFile, keyFile := a.Issue("proxy", "proxy")
	badCert, badKey := stranger.Issue("proxy", "proxy")
	up := secureUpstream(t, a, "upstream")
	tlsOf := func(ca, cert, key string) harness.Config {
		more := ""
		if cert != "" {
			more = fmt.Sprintf(", cert_file: %q, key_file: %q", cert, key)
		}
		return harness.Config{Store: s, UpstreamURL: up.URL, Upstream: fmt.Sprintf("tls: {ca_file: %q%s}", ca, more), Routes: harness.PaymentsRoute}
	}
	good := harness.Start(t, tlsOf(a.File, certFile, keyFile))
	good.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	good.Send(t, harness.Request{Target: "/other"}).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	for name, bad := range map[string]harness.Config{
		"an upstream of another authority": tlsOf(stranger.File, certFile, keyFile),
		"a certificate of another":         tlsOf(a.File, badCert, badKey),
		"no certificate":                   tlsOf(a.File, "", ""),
	} {
		p := harness.Start(t, bad)
		if got := p.Send(t, req); got.Status != 502 || harness.ParseProblem(got).Code != "upstream_unreachable" {
			t.Errorf("%s: want 502 upstream_unreachable; the response:\n%s", name, got)
		}
		if got := p.Send(t, harness.Request{Target: "/other"}); got.Status != 502 {
			t.Errorf("%s, unguarded:\n%s", name, got)
		}
	}
	up.WantExecutions(t, 2)
	good.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}
