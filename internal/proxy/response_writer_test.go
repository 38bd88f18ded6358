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

// TestDraining: every response of a proxy that drains tells its client to leave the connection,
// and no 1xx before it does, which would be malformed over HTTP/2.
func TestDraining(t *testing.T) {
	o := options(serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		w.WriteHeader(http.StatusCreated)
	}), ruleFor("/pay"))
	o.Server.StatusPath = "/status"
	f := newFront(t, o)
	f.health.Drain()
	for name, version := range map[string]func(*http.Protocols, bool){"h1": (*http.Protocols).SetHTTP1, "h2": (*http.Protocols).SetUnencryptedHTTP2} {
		transport := &http.Transport{Protocols: new(http.Protocols)}
		version(transport.Protocols, true)
		t.Cleanup(transport.CloseIdleConnections)
		for _, tc := range []struct {
			what, target, key string
			status, hints     int
		}{
			{"executed", "POST /pay", name, 201, 1},
			{"replayed", "POST /pay", name, 201, 0},
			{"refused", "POST /pay", "", 400, 0},
			{"unguarded", "POST /other", "", 201, 1},
			{"status", "GET /status", name, 200, 0},
		} {
			hints := 0
			ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{Got1xxResponse: func(_ int, h textproto.MIMEHeader) error {
				if hints++; h["Connection"] != nil {
					t.Errorf("%s, %s: a 1xx has %v", name, tc.what, h)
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
				t.Errorf("%s, %s: status %d, %d hints, close %v", name, tc.what, res.StatusCode, hints, res.Close)
			}
		}
	}
}

// serveBytes serves an upstream that responds with these bytes and closes the connection.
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

const final = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"

// TestInterimResponses: a 1xx has no headers of the connection to the upstream, and HTTP/1.0 none at all.
func TestInterimResponses(t *testing.T) {
	f := newFront(t, options(serveBytes(t, "HTTP/1.1 103 Early Hints\r\nConnection: X-Hop\r\nX-Hop: 1\r\nLink: </a>\r\n\r\n"+final), ruleFor("/g")))
	for _, path := range []string{"/g", "/free"} {
		if res, _ := f.send(post(path, "1")); res.StatusCode != 103 || len(res.Header) != 1 {
			t.Errorf("%s: %d %v", path, res.StatusCode, res.Header)
		}
		if res, _ := f.send(strings.Replace(post(path, "2"), "HTTP/1.1", "HTTP/1.0", 1)); res.StatusCode != 200 {
			t.Errorf("%s over HTTP/1.0: %d", path, res.StatusCode)
		}
	}
}

// TestManyInterimResponses: only each one's header has a bound.
func TestManyInterimResponses(t *testing.T) {
	hint := "HTTP/1.1 103 Early Hints\r\nLink: <" + strings.Repeat("a", 32<<10) + ">\r\n\r\n"
	f := newFront(t, options(serveBytes(t, strings.Repeat(hint, 100)+final), ruleFor("/g")))
	for _, path := range []string{"/g", "/free"} {
		c := f.dial(post(path, "1"))
		defer c.Close()
		r, hints := bufio.NewReader(c), 0
		res, err := http.ReadResponse(r, nil)
		for ; err == nil && res.StatusCode == 103; hints++ {
			res, err = http.ReadResponse(r, nil)
		}
		if err != nil || res.StatusCode != 200 || hints != 100 {
			t.Errorf("%s: %d hints, then %v, %v", path, hints, res, err)
		}
	}
}

// TestStatusBelow100 is a 502 that the log explains.
func TestStatusBelow100(t *testing.T) {
	f := newFront(t, options(serveBytes(t, "HTTP/1.1 042 Odd\r\nContent-Length: 0\r\n\r\n"), ruleFor("/g")))
	for i, path := range []string{"/g", "/free"} {
		res, body := f.send(post(path, "1"))
		lines := f.logs.FilterFieldKey("error").All()
		if res.StatusCode != 502 || len(lines) != i+1 || !strings.Contains(fmt.Sprint(lines[i].ContextMap()["error"]), "status 42") {
			t.Errorf("%s: %d %s, log %v", path, res.StatusCode, body, lines)
		}
	}
}
