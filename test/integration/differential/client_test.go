//go:build linux

package differential

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

const (
	// origin is the same for direct and proxied clients, so that absolute URLs in responses are
	// comparable.
	origin  = "http://api.test"
	payment = `{"amount":2500}`
)

// A response is the result of a step, after any redirects.
type response struct {
	status int // 0 if the client reported an error
	header http.Header
	body   string
}

// String formats the parts of the response that must be equal for direct and proxied requests.
func (r response) String() string {
	header := r.header.Clone()
	for _, name := range []string{"Connection", "Keep-Alive", "Transfer-Encoding", "Content-Length", "Date", "X-Idempotent-Replay"} {
		header.Del(name)
	}
	return fmt.Sprintf("%d %q %.300q (SHA-256 %.12s)", r.status, header, r.body, digest(strings.NewReader(r.body)))
}

// summary returns the status code, followed by the proxy's error code if there is one, or by
// "replay" if the response was replayed.
func (r response) summary() string {
	var problem struct{ Code string }
	switch {
	case r.status == 0:
		return "error"
	case r.header.Get("X-Idempotent-Replay") == "true":
		return fmt.Sprint(r.status, " replay")
	case json.Unmarshal([]byte(r.body), &problem) == nil && problem.Code != "":
		return fmt.Sprint(r.status, " ", problem.Code)
	default:
		return fmt.Sprint(r.status)
	}
}

// A client performs one operation. It sends every request to addr, regardless of the URL's host.
type client struct {
	t        *testing.T
	addr     string
	id       string // the idempotency key, and the name of the execution log
	log      string
	http     *http.Client
	previous response
}

func newTransport(t *testing.T, addr string) *http.Transport {
	transport := &http.Transport{
		DialContext:           func(context.Context, string, string) (net.Conn, error) { return net.Dial("tcp", addr) },
		ExpectContinueTimeout: testenv.Timeout,
	}
	t.Cleanup(transport.CloseIdleConnections)
	return transport
}

func (d deployment) newClient(t *testing.T, addr string) *client {
	transport := d.toProxy
	if transport == nil || addr != d.proxyAddr {
		transport = newTransport(t, addr)
	}
	jar, err := cookiejar.New(nil)
	must(t, err)
	id := rand.Text()
	c := &client{t: t, addr: addr, id: id, log: filepath.Join(d.executionDir, id)}
	c.http = &http.Client{Transport: tlsTerminator{transport}, Jar: jar, Timeout: testenv.Timeout}
	must(t, os.WriteFile(c.log, nil, 0o600))
	return c
}

// tlsTerminator stands in for a load balancer: it sends https requests as plain HTTP with
// X-Forwarded-Proto.
type tlsTerminator struct{ next http.RoundTripper }

func (l tlsTerminator) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.URL.Scheme == "https" {
		req = req.Clone(req.Context())
		req.URL.Scheme = "http"
		req.Header.Set("X-Forwarded-Proto", "https")
	}
	return l.next.RoundTrip(req)
}

// header returns the default request header.
func (c *client) header() http.Header {
	return http.Header{"Idempotency-Key": {c.id}, "X-Run": {c.id}, "Content-Type": {"application/json"}}
}

// executions returns the method and path of each request that the server has executed for c, one
// request per line.
func (c *client) executions() string {
	log, err := os.ReadFile(c.log)
	must(c.t, err)
	return string(log)
}

func (c *client) read(res *http.Response, err error) response {
	var body []byte
	if err == nil {
		defer res.Body.Close()
		body, err = io.ReadAll(res.Body)
	}
	if err != nil {
		c.t.Log(err)
		return response{}
	}
	return response{res.StatusCode, res.Header, string(body)}
}

// A step is a single call made by an HTTP client.
type step func(*client) response

// sequence runs steps in order and returns the last response.
func sequence(steps ...step) step {
	return func(c *client) response {
		for _, s := range steps {
			c.previous = s(c)
		}
		return c.previous
	}
}

func post(target string, fields ...string) step { return send("POST", target, payment, fields...) }

func get(target string, fields ...string) step { return send("GET", target, "", fields...) }

// send returns a step that sends a request with net/http. Each field is a header in the form
// "Name:value"; an empty value removes a default header.
func send(method, target, body string, fields ...string) step {
	return func(c *client) response {
		req, err := http.NewRequest(method, origin+target, strings.NewReader(body))
		must(c.t, err)
		req.Header = c.header()
		for _, field := range fields {
			if name, value, _ := strings.Cut(field, ":"); value == "" {
				req.Header.Del(name)
			} else {
				req.Header.Set(name, value)
			}
		}
		req.TransferEncoding = req.Header["Transfer-Encoding"]
		return c.read(c.http.Do(req))
	}
}

// curl returns a step that runs curl, which follows redirects and answers authentication challenges
// itself.
func curl(target string, args ...string) step {
	return func(c *client) response {
		cmd := exec.Command(testenv.RequireProgram(c.t, "curl"), "--disable", "--silent", "--location", "--noproxy", "*", "--max-time", fmt.Sprint(testenv.Timeout.Seconds()),
			"--connect-to", "::"+c.addr, "-H", "Idempotency-Key: "+c.id, "-H", "X-Run: "+c.id,
			"--write-out", `%{stderr}{"Status": %{http_code}, "Header": %{header_json}}`, origin+target)
		var stderr bytes.Buffer
		cmd.Args, cmd.Stderr = append(cmd.Args, args...), &stderr
		body, err := cmd.Output()
		if err != nil {
			return c.read(nil, fmt.Errorf("curl: %w", err))
		}
		var head struct {
			Status int
			Header map[string][]string
		}
		must(c.t, json.Unmarshal(stderr.Bytes(), &head))
		header := http.Header{}
		for name, values := range head.Header {
			header[http.CanonicalHeaderKey(name)] = values
		}
		return response{head.Status, header, string(body)}
	}
}

// raw returns a step that writes a request verbatim. Use it for requests that a client library
// would normalize. The text in rest is written after the default headers.
func raw(requestLine, rest string) step {
	return func(c *client) response {
		conn, err := net.Dial("tcp", c.addr)
		must(c.t, err)
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(testenv.Timeout))
		fmt.Fprintf(conn, "%s\r\nHost: api.test\r\nidempotency-key: %s\r\nX-Run: %[2]s\r\n%s", requestLine, c.id, rest)
		return c.read(http.ReadResponse(bufio.NewReader(conn), nil))
	}
}
