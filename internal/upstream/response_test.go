package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"reflect"
	"strings"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

func TestResponses(t *testing.T) {
	const (
		next  = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
		stale = "HTTP/1.1 299 Stale\r\nContent-Length: 0\r\n\r\n" // an unsolicited response
	)
	for _, test := range []struct {
		name, method, response string
		// how the server ends the connection after responding: "close", "reset", or "" to keep it
		// open
		end       string
		status    int // 0 if RoundTrip should fail
		body      string
		truncated bool // reading the body fails
		reused    bool // the connection is reused for the next request
	}{
		{name: "length", response: created, status: 201, body: "ok", reused: true},
		{name: "chunked", response: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", status: 200, body: "ok", reused: true},
		{name: "empty", response: next, status: 200, reused: true},
		// not reused immediately, because a stray body may follow
		{name: "204", response: "HTTP/1.1 204 No Content\r\n\r\n", status: 204},
		{name: "204 with a length", response: "HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\n", status: 204},
		// a stray body may follow
		{name: "304", response: "HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n", status: 304},
		{name: "HEAD", method: "HEAD", response: "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n", status: 200},
		{name: "Connection: close", response: "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok", status: 200, body: "ok"},
		{name: "close-delimited", response: "HTTP/1.1 200 OK\r\n\r\nok", end: "close", status: 200, body: "ok"},
		{name: "HTTP/1.0", response: "HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok", status: 200, body: "ok"},
		{name: "too long", response: created + "k", status: 201, body: "ok"},
		{name: "two responses", response: created + stale, status: 201, body: "ok"},
		{name: "204 with a body", response: "HTTP/1.1 204 No Content\r\n\r\n" + stale, status: 204},

		{name: "truncated by close", response: "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nok", end: "close", status: 200, body: "ok", truncated: true},
		{name: "truncated by reset", response: "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nok", end: "reset", status: 200, body: "ok", truncated: true},
		{name: "close-delimited with reset", response: "HTTP/1.1 200 OK\r\n\r\nok", end: "reset", status: 200, body: "ok", truncated: true},
		{name: "last chunk missing", response: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n", end: "close", status: 200, body: "ok", truncated: true},
		{name: "truncated trailer", response: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nA: b", end: "close", status: 200, body: "ok", truncated: true},

		{name: "nothing", end: "close"},
		{name: "garbage", response: "SSH-2.0-OpenSSH_9.2\r\n\r\n"},
		{name: "truncated header", response: "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n", end: "close"},
		{name: "status 42", response: "HTTP/1.1 042 Odd\r\n\r\n"},
		{name: "HTTP/2", response: "HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n"},
		{name: "switched", response: "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: Upgrade\r\n\r\n"},
		{name: "header too large", response: "HTTP/1.1 200 OK\r\n" + strings.Repeat("A: "+strings.Repeat("a", 1000)+"\r\n", 1100)},
		{name: "only 1xx", response: "HTTP/1.1 103 Early Hints\r\n\r\n", end: "close"},
	} {
		t.Run(test.name, func(t *testing.T) {
			read := make(chan struct{})
			s := serve(t, nil, func(c net.Conn, n int, _ *http.Request) bool {
				if n > 1 {
					io.WriteString(c, next)
					return true
				}
				io.WriteString(c, test.response)
				if test.end == "reset" {
					// wait for the client, because a reset would discard unread response bytes
					<-read
					reset(c)
				}
				return test.end == ""
			})
			u := connect(t, s.url())
			method := test.method
			if method == "" {
				method = "POST"
			}
			res, err := u.Guarded.RoundTrip(request(t, u, method, "/", "x"))
			if test.status == 0 {
				wantUnknown(t, err)
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			body := make([]byte, len(test.body))
			if _, err := io.ReadFull(res.Body, body); err != nil || string(body) != test.body || res.StatusCode != test.status {
				t.Errorf("got %d %q, %v, want %d %q", res.StatusCode, body, err, test.status, test.body)
			}
			close(read)
			if more, err := io.ReadAll(res.Body); len(more) > 0 || (err != nil) != test.truncated {
				t.Errorf("after the body: got %q, %v, want no data and error = %v", more, err, test.truncated)
			}
			res.Body.Close()
			if status, _, err := roundTrip(u.Guarded, request(t, u, "POST", "/", "x")); err != nil || status != 200 {
				t.Fatal("the next request:", status, err)
			}
			if reused := s.dials.Load() == 1; reused != test.reused {
				t.Errorf("connection reused = %v, want %v", reused, test.reused)
			}
		})
	}
}

func TestInformationalResponsesAndTrailers(t *testing.T) {
	s := serve(t, nil, always("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\nLink: </b>\r\n\r\n"+
		"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 7\r\nX-Unannounced: 8\r\n\r\n"))
	u := connect(t, s.url())
	var hints []string
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(code int, h textproto.MIMEHeader) error {
		hints = append(hints, fmt.Sprint(code, h["Link"]))
		return nil
	}})
	res, err := u.Guarded.RoundTrip(request(t, u, "POST", "/", "x").WithContext(ctx))
	if err != nil {
		t.Fatal(err)
	}
	if body, err := io.ReadAll(res.Body); err != nil || string(body) != "ok" {
		t.Errorf("got %q, %v, want ok", body, err)
	}
	if want := (http.Header{"X-Sum": {"7"}, "X-Unannounced": {"8"}}); !reflect.DeepEqual(res.Trailer, want) {
		t.Errorf("got trailer %v, want %v", res.Trailer, want)
	}
	if want := []string{"100 []", "103 [</a> </b>]"}; !reflect.DeepEqual(hints, want) {
		t.Errorf("got 1xx responses %q, want %q", hints, want)
	}
}

func TestContextCancelsRequest(t *testing.T) {
	cause := errors.New("the reason")
	for name, response := range map[string]string{
		"no response": "", "half a header": "HTTP/1.1 200 OK\r\n", "half a body": "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nok",
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancelCause(t.Context())
			s := serve(t, nil, func(c net.Conn, _ int, _ *http.Request) bool {
				io.WriteString(c, response)
				cancel(cause)
				return true
			})
			u := connect(t, s.url())
			_, _, err := roundTrip(u.Guarded, request(t, u, "POST", "/", "x").WithContext(ctx))
			if wantUnknown(t, err); !errors.Is(err, cause) {
				t.Error(err)
			}
			testenv.Eventually(t, "the connection is closed", func() bool { return s.open.Load() == 0 })
		})
	}
	t.Run("later requests are unaffected", func(t *testing.T) {
		s := serve(t, nil, always(created))
		u := connect(t, s.url())
		for range 200 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			status, body, err := roundTrip(u.Guarded, request(t, u, "POST", "/", "x").WithContext(ctx))
			if err != nil || status != 201 || body != "ok" {
				t.Fatal(status, body, err)
			}
			cancel()
		}
	})
}

// The request body must be read only after the upstream's 100 Continue has been forwarded. If the
// body is read earlier, net/http sends the client a second 100 Continue.
func TestBodyIsReadAfter100Continue(t *testing.T) {
	s := serve(t, nil, func(c net.Conn, _ int, req *http.Request) bool {
		io.WriteString(c, "HTTP/1.1 100 Continue\r\n\r\n"+created)
		return false
	})
	u := connect(t, s.url())
	req := request(t, u, "POST", "/", "")
	reader, writer := io.Pipe()
	req.ContentLength, req.Body = 1, reader
	req.Header = http.Header{"Expect": {"100-continue"}, "X-Unread": {"1"}}
	read := make(chan error, 1)
	go func() {
		_, err := io.WriteString(writer, "x")
		read <- err
	}()
	status, _, err := roundTrip(u.Unguarded, req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		Got1xxResponse: func(int, textproto.MIMEHeader) error {
			select {
			case <-read:
				t.Error("the body was read before 100 Continue was forwarded")
			case <-time.After(10 * time.Millisecond):
			}
			return nil
		},
	})))
	if err != nil || status != 201 {
		t.Error(status, err)
	}
}
