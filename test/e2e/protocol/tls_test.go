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

// newTLSClient returns an HTTPS client that uses only HTTP/2 if h2 is set, and only HTTP/1.1
// otherwise.
func newTLSClient(t *testing.T, config *tls.Config, h2 bool) *http.Client {
	var protocols http.Protocols
	protocols.SetHTTP1(!h2)
	protocols.SetHTTP2(h2)
	transport := &http.Transport{TLSClientConfig: config, Protocols: &protocols}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: harness.Timeout}
}

func postTLS(t *testing.T, c *http.Client, p *harness.Proxy, key string) (*http.Response, error) {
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

// The TLS listener negotiates HTTP/1.1 or HTTP/2 with ALPN and requires TLS 1.2 or later.
func TestTLSListener(t *testing.T) {
	t.Parallel()
	a, up := harness.NewCA(t), harness.NewUpstream(t, harness.Created)
	p := a.StartProxy(harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}, "")
	k := harness.NewKey()
	for i, h2 := range []bool{false, true} {
		res, err := postTLS(t, newTLSClient(t, &tls.Config{RootCAs: a.Pool}, h2), p, k)
		if err != nil {
			t.Fatal(err)
		}
		if (res.ProtoMajor == 2) != h2 || res.StatusCode != 201 || (res.Header.Get(harness.ReplayHeader) == "true") != (i > 0) || res.TLS.Version != tls.VersionTLS13 {
			t.Errorf("unexpected response over %s: status %d, header %v", res.Proto, res.StatusCode, res.Header)
		}
	}
	up.WantExecutions(t, 1)
	if got := up.Last(t).Header.Get("X-Forwarded-Proto"); got != "https" {
		t.Errorf("got X-Forwarded-Proto %q, want https", got)
	}
	p.AddSecrets("protocol-0123456789")
	if _, err := a.Handshake(p, &tls.Config{NextProtos: []string{"protocol-0123456789"}}); err == nil {
		t.Error("handshake with an unknown ALPN protocol succeeded, want an error")
	}
	for version, wantOK := range map[uint16]bool{tls.VersionTLS10: false, tls.VersionTLS11: false, tls.VersionTLS12: true, tls.VersionTLS13: true} {
		_, err := a.Handshake(p, &tls.Config{MinVersion: version, MaxVersion: version})
		if (err == nil) != wantOK {
			t.Errorf("%s: got error %v, want success = %v", tls.VersionName(version), err, wantOK)
		}
	}
}

// If client_ca_file is set, clients must present a certificate issued by a CA in that file.
func TestTLSClientCertificates(t *testing.T) {
	t.Parallel()
	a, untrusted, up := harness.NewCA(t), harness.NewCA(t), harness.NewUpstream(t, harness.Created)
	p := a.StartProxy(harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}, fmt.Sprintf(", client_ca_file: %q", a.File))
	for name, certs := range map[string][]tls.Certificate{"none": nil, "untrusted": {keyPair(untrusted, "client", "client")}} {
		for _, h2 := range []bool{false, true} {
			if res, err := postTLS(t, newTLSClient(t, &tls.Config{RootCAs: a.Pool, Certificates: certs}, h2), p, harness.NewKey()); err == nil {
				t.Errorf("client certificate %s: got %v, want an error", name, res)
			}
		}
	}
	up.WantExecutions(t, 0)
	for _, h2 := range []bool{false, true} {
		res, err := postTLS(t, newTLSClient(t, &tls.Config{RootCAs: a.Pool, Certificates: []tls.Certificate{keyPair(a, "client", "client")}}, h2), p, harness.NewKey())
		if err != nil || res.StatusCode != 201 || (res.ProtoMajor == 2) != h2 {
			t.Errorf("trusted client certificate: got %v, %v; want 201 over the requested protocol", res, err)
		}
	}
	up.WantExecutions(t, 2)
}

// A renewed certificate is served without a restart, and a partially written one is ignored.
func TestTLSCertificateRenewal(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	partial, renewed := harness.NewCA(t), harness.NewCA(t)
	p, q := partial.StartProxy(s, ""), renewed.StartProxy(s, "")
	serves := func(a *harness.CA, p *harness.Proxy, want string) bool {
		name, err := a.Handshake(p, &tls.Config{})
		if err != nil {
			t.Fatal(err)
		}
		return name == want
	}
	harness.WriteFile(t, filepath.Join(partial.Dir, "server.pem"), "-----BEGIN CERTIFICATE-----\nAAAA")
	// Renew q's certificate twice. By the time q serves the second renewal, p has also had time to
	// check its partially written certificate.
	for _, name := range []string{"second", "third"} {
		renewed.Issue("server", name)
		harness.Eventually(t, "serving the renewed certificate", func() bool {
			if !serves(partial, p, "first") {
				t.Fatal("a partially written certificate replaced the valid one")
			}
			return serves(renewed, q, name)
		})
	}
	partial.Issue("server", "second")
	harness.Eventually(t, "serving the renewed certificate", func() bool { return serves(partial, p, "second") })
}

// newMTLSUpstream starts an HTTPS upstream that requires a client certificate issued by the given
// CA. The upstream's own certificate has the given common name.
func newMTLSUpstream(t *testing.T, a *harness.CA, name string) *harness.Upstream {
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

// The proxy verifies an HTTPS upstream and presents its own client certificate. If the handshake
// fails, the request was not sent, so the key is released.
func TestTLSUpstream(t *testing.T) {
	t.Parallel()
	s, a, untrusted := harness.RedisStore(t), harness.NewCA(t), harness.NewCA(t)
	certFile, keyFile := a.Issue("proxy", "proxy")
	badCert, badKey := untrusted.Issue("proxy", "proxy")
	up := newMTLSUpstream(t, a, "upstream")
	newConfig := func(ca, cert, key string) harness.Config {
		more := ""
		if cert != "" {
			more = fmt.Sprintf(", cert_file: %q, key_file: %q", cert, key)
		}
		return harness.Config{Store: s, UpstreamURL: up.URL, Upstream: fmt.Sprintf("tls: {ca_file: %q%s}", ca, more), Routes: harness.PaymentsRoute}
	}
	good := harness.Start(t, newConfig(a.File, certFile, keyFile))
	good.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
	good.Send(t, harness.Request{Target: "/other"}).WantFresh(t, 201)
	up.WantExecutions(t, 2)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	for name, bad := range map[string]harness.Config{
		"untrusted upstream":           newConfig(untrusted.File, certFile, keyFile),
		"untrusted client certificate": newConfig(a.File, badCert, badKey),
		"no client certificate":        newConfig(a.File, "", ""),
	} {
		p := harness.Start(t, bad)
		if got := p.Send(t, req); got.Status != 502 || harness.ParseProblem(got).Code != "upstream_unreachable" {
			t.Errorf("%s: got\n%s\nwant 502 upstream_unreachable", name, got)
		}
		if got := p.Send(t, harness.Request{Target: "/other"}); got.Status != 502 {
			t.Errorf("%s, unguarded: got\n%s\nwant 502", name, got)
		}
	}
	up.WantExecutions(t, 2)
	good.Send(t, req).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}

// The upstream's certificate names 127.0.0.1, and not localhost.
func TestTLSUpstreamUnderAnotherName(t *testing.T) {
	t.Parallel()
	a := harness.NewCA(t)
	certFile, keyFile := a.Issue("proxy", "proxy")
	up := newMTLSUpstream(t, a, "upstream")
	for name, settings := range map[string]string{
		"server_name":          "server_name: 127.0.0.1, ca_file: " + a.File,
		"insecure_skip_verify": "insecure_skip_verify: true",
	} {
		t.Run(name, func(t *testing.T) {
			p := harness.Start(t, harness.Config{
				UpstreamURL: strings.Replace(up.URL, "127.0.0.1", "localhost", 1), Routes: harness.PaymentsRoute,
				Upstream: fmt.Sprintf("tls: {cert_file: %q, key_file: %q, %s}", certFile, keyFile, settings),
			})
			req := harness.Request{Key: harness.NewKey(), Body: harness.NewKey()}
			p.SendAndReplay(t, req, 201)
			up.WantBodyExecutions(t, req.Body, 1)
		})
	}
}
