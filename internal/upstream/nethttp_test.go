package upstream

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

// The tests in this file check error texts and other undocumented behavior of net/http, which a Go
// version may change.

// firstStreamError returns net/http's error for the first stream of a connection, which the server
// ends by calling end.
func firstStreamError(t *testing.T, end func(net.Conn, uint32) bool) error {
	t.Helper()
	url, _ := serveHTTP2(t, func(c net.Conn, _ int, stream uint32) bool { return stream == 0 || end(c, stream) })
	u := connect(t, url)
	req := request(t, u, "POST", "/", "")
	c, err := u.guardedHTTP2.reserve(req)
	if err != nil {
		t.Fatal(err)
	}
	defer c.abort()
	res, err := c.RoundTrip(req)
	if err == nil {
		res.Body.Close()
		t.Fatal("the request succeeded")
	}
	return err
}

// goAwayAtFirstStream is like goAway, but closes the connection only if the GOAWAY includes the
// first stream.
func goAwayAtFirstStream(last uint32, code byte, debug string) func(net.Conn, uint32) bool {
	return func(c net.Conn, stream uint32) bool {
		goAway(last, code, debug)(c, stream)
		return last == 0
	}
}

func TestNetHTTPReportsRefusedStreams(t *testing.T) {
	for name, tc := range map[string]struct {
		end     func(net.Conn, uint32) bool
		refused bool
	}{
		"REFUSED_STREAM": {func(c net.Conn, stream uint32) bool {
			writeFrame(c, frameReset, 0, stream, 0, 0, 0, 7)
			return true
		}, true},
		"a GOAWAY that excludes the stream":               {goAwayAtFirstStream(0, 0, ""), true},
		"a GOAWAY with an error that excludes the stream": {goAwayAtFirstStream(0, 2, ""), true},
		"a GOAWAY that includes the stream":               {goAwayAtFirstStream(1, 0, ""), false},
		"a GOAWAY with an error that includes the stream": {goAwayAtFirstStream(1, 2, ""), false},
	} {
		if err := firstStreamError(t, tc.end); streamRefused(err) != tc.refused {
			t.Errorf("net/http reports %s as %q, for which streamRefused (http2.go) must return %v", name, err, tc.refused)
		}
	}
}

func TestNetHTTPQuotesWhatItReceived(t *testing.T) {
	const secret, status = "SEKRIT", "HTTP/1.1 200 OK\r\n"
	errs := []error{firstStreamError(t, goAwayAtFirstStream(1, 2, secret))}
	for _, head := range []string{
		secret, secret + " 200 OK", "HTTP/1.1 " + secret, status + secret, status + " " + secret, status + "X: \x00" + secret,
		status + "Content-Length: " + secret, status + "Transfer-Encoding: " + secret,
	} {
		res, err := http.ReadResponse(bufio.NewReader(strings.NewReader(head+"\r\n\r\n")), nil)
		if err == nil {
			res.Body.Close()
			t.Fatalf("%q was accepted", head)
		}
		errs = append(errs, err)
	}
	for _, err := range errs {
		if strings.Contains(RedactError(err).Error(), secret) {
			t.Errorf("net/http does not quote the received bytes in %q, so RedactError (redact.go) does not remove them", err)
		}
	}
}

func TestNetHTTPStopsReadingAfterInvalidPreface(t *testing.T) {
	const (
		settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		ping     = "\x00\x00\x08\x06\x00\x00\x00\x00\x0012345678"
	)
	for _, preface := range []string{settings, ping, "HTTP/1.1 400 Bad Request\r\n\r\n"} {
		client, server := net.Pipe()
		defer server.Close()
		go io.Copy(io.Discard, server)
		go io.WriteString(server, preface)
		ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
		defer cancel()
		_, err := connect(t, "h2c://127.0.0.1:1").guardedHTTP2.handshake(ctx, client)
		if (err == nil) != (preface == settings) || ctx.Err() != nil {
			t.Errorf("preface %q: got error %v; prefaceConn (http2_conn.go) relies on net/http reading again only after a valid preface", preface, err)
		}
	}
}
