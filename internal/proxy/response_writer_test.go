package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strings"
	"testing"
)

// While the proxy is draining, every final response has "Connection: close". A 1xx response must
// not have that header, because it would be malformed in HTTP/2.
func TestDraining(t *testing.T) {
	o := options(serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		w.WriteHeader(http.StatusCreated)
	}), ruleFor("/pay"))
	f := newTestProxy(t, o)
	f.health.Drain()
	for name, version := range map[string]func(*http.Protocols, bool){"h1": (*http.Protocols).SetHTTP1, "h2": (*http.Protocols).SetUnencryptedHTTP2} {
		transport := &http.Transport{Protocols: new(http.Protocols)}
		version(transport.Protocols, true)
		t.Cleanup(transport.CloseIdleConnections)
		for _, tc := range []struct {
			kind, target, key string
			status, hints     int
		}{
			{"executed", "POST /pay", name, 201, 1},
			{"replayed", "POST /pay", name, 201, 0},
			{"rejected", "POST /pay", "", 400, 0},
			{"unguarded", "POST /other", "", 201, 1},
		} {
			hints := 0
			ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(_ int, h textproto.MIMEHeader) error {
				if hints++; h["Connection"] != nil {
					t.Errorf("%s, %s: got 1xx headers %v, want no Connection header", name, tc.kind, h)
				}
				return nil
			}})
			method, path, _ := strings.Cut(tc.target, " ")
			r, err := http.NewRequestWithContext(ctx, method, f.server.URL+path, nil)
			if err != nil {
				t.Fatal(err)
			}
			if tc.key != "" {
				r.Header.Set("Idempotency-Key", tc.key)
			}
			res, err := transport.RoundTrip(r)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if res.StatusCode != tc.status || hints != tc.hints || name == "h1" && !res.Close {
				t.Errorf("%s, %s: got status %d, %d hints, close %v; want %d, %d hints, close for h1", name, tc.kind, res.StatusCode, hints, res.Close, tc.status, tc.hints)
			}
		}
	}
}

// serveBytes starts an upstream that writes a raw response and closes the connection.
func serveBytes(t *testing.T, response string) (url string) {
	return serve(t, func(w http.ResponseWriter, _ *http.Request) {
		c, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		defer c.Close()
		_, _ = io.WriteString(c, response)
	})
}

const finalResponse = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"

// Hop-by-hop headers are removed from 1xx responses, and HTTP/1.0 clients get no 1xx responses at
// all.
func TestInterimResponses(t *testing.T) {
	f := newTestProxy(t, options(serveBytes(t, "HTTP/1.1 103 Early Hints\r\nConnection: X-Hop\r\nX-Hop: 1\r\nLink: </a>\r\n\r\n"+finalResponse), ruleFor("/g")))
	for _, path := range []string{"/g", "/free"} {
		if res, _ := f.send(post(path, "1")); res.StatusCode != 103 || len(res.Header) != 1 {
			t.Errorf("%s: got %d %v, want 103 with only a Link header", path, res.StatusCode, res.Header)
		}
		if res, _ := f.send(strings.Replace(post(path, "2"), "HTTP/1.1", "HTTP/1.0", 1)); res.StatusCode != 200 {
			t.Errorf("%s over HTTP/1.0: got status %d, want 200", path, res.StatusCode)
		}
	}
}

// The header size limit applies to each 1xx response separately, not to their total.
func TestManyInterimResponses(t *testing.T) {
	hint := "HTTP/1.1 103 Early Hints\r\nLink: <" + strings.Repeat("a", 32<<10) + ">\r\n\r\n"
	f := newTestProxy(t, options(serveBytes(t, strings.Repeat(hint, 100)+finalResponse), ruleFor("/g")))
	for _, path := range []string{"/g", "/free"} {
		c := f.dial(post(path, "1"))
		defer c.Close()
		r, hints := bufio.NewReader(c), 0
		res, err := http.ReadResponse(r, nil)
		for ; err == nil && res.StatusCode == 103; hints++ {
			res, err = http.ReadResponse(r, nil)
		}
		if err != nil || res.StatusCode != 200 || hints != 100 {
			t.Errorf("%s: got %d hints, then %v, %v; want 100 hints, then 200", path, hints, res, err)
		}
	}
}

// An upstream status below 100 becomes a 502, and the original status is logged.
func TestStatusBelow100(t *testing.T) {
	f := newTestProxy(t, options(serveBytes(t, "HTTP/1.1 042 Odd\r\nContent-Length: 0\r\n\r\n"), ruleFor("/g")))
	for i, path := range []string{"/g", "/free"} {
		res, body := f.send(post(path, "1"))
		lines := f.logs.FilterFieldKey("error").All()
		if res.StatusCode != 502 || len(lines) != i+1 || !strings.Contains(fmt.Sprint(lines[i].ContextMap()["error"]), "status 42") {
			t.Errorf("%s: got %d %s and log %v, want 502 and an error that mentions status 42", path, res.StatusCode, body, lines)
		}
	}
}
