package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
)

// Conn is a raw HTTP/1.1 client connection.
type Conn struct {
	net.Conn
	Reader *ResponseReader
}

// Dial connects to addr. The connection's deadline is [Timeout] from now.
func Dial(addr string) (*Conn, error) {
	conn, err := net.DialTimeout("tcp", addr, Timeout)
	if err != nil {
		return nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(Timeout))
	return &Conn{conn, NewResponseReader(conn)}, nil
}

// Send writes text to the connection.
func (c *Conn) Send(t *testing.T, text string) {
	t.Helper()
	if _, err := io.WriteString(c, text); err != nil {
		t.Fatal(err)
	}
}

// RoundTrip sends r to addr on a new connection and reads the response.
func RoundTrip(addr string, r Request) (*Response, error) {
	c, err := Dial(addr)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	// Write concurrently, because the server may respond before it has read the whole request.
	sent := make(chan error, 1)
	go func() {
		_, err := c.Write(r.Bytes())
		if err == nil && r.CloseWrite {
			err = c.Conn.(*net.TCPConn).CloseWrite()
		}
		sent <- err
	}()

	res, err := c.Reader.ReadResponse(r)
	if err != nil {
		select {
		case werr := <-sent:
			if werr != nil {
				err = fmt.Errorf("%w; sending: %w", err, werr)
			}
		default:
		}
		return nil, err
	}
	return res, nil
}

// Dial opens a connection to the proxy. The connection is closed when the test ends.
func (p *Proxy) Dial(t *testing.T) *Conn {
	t.Helper()
	c, err := Dial(p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// Open sends r on a new connection and leaves the response for the caller to read.
func (p *Proxy) Open(t *testing.T, r Request) *Conn {
	t.Helper()
	p.AddSecrets(r.Secrets()...)
	c := p.Dial(t)
	c.Send(t, string(r.Bytes()))
	return c
}

// Send sends r on a new connection and returns the response.
func (p *Proxy) Send(t *testing.T, r Request) *Response {
	t.Helper()
	return p.SendAsync(r).Wait(t)
}

// Pending delivers the result of a request that is in flight.
type Pending chan Result

// Result holds the response to a request, or an error if the request failed.
type Result struct {
	Response *Response
	Err      error
}

// SendAsync is like Send, but doesn't wait for the response.
func (p *Proxy) SendAsync(r Request) Pending {
	p.AddSecrets(r.Secrets()...)
	done := make(Pending, 1)
	go func() {
		res, err := RoundTrip(p.Addr, r)
		if err == nil {
			p.AddSecrets(res.secrets()...)
		}
		done <- Result{res, err}
	}()
	return done
}

// Wait returns the response and fails the test if there is none.
func (d Pending) Wait(t *testing.T) *Response {
	t.Helper()
	got := Receive(t, "response", d)
	if got.Err != nil {
		t.Fatalf("the client got no response: %v", got.Err)
	}
	return got.Response
}

// SendAndReplay sends r twice and returns the first response. It checks that the first response has
// the given status and is not a replay, and that the second response is a replay of the first.
func (p *Proxy) SendAndReplay(t *testing.T, r Request, status int) *Response {
	t.Helper()
	first := p.Send(t, r).WantFresh(t, status)
	p.Send(t, r).WantReplayOf(t, first)
	return first
}

// HTTPClients returns an HTTP/1.1 and an h2c client, keyed by protocol name. Neither follows
// redirects.
func HTTPClients(t *testing.T) map[string]*http.Client {
	h1 := &http.Transport{DisableCompression: true}
	t.Cleanup(h1.CloseIdleConnections)
	clients := map[string]*http.Client{"HTTP/1.1": {Transport: h1, Timeout: Timeout}, "h2c": H2CClient(t)}
	for _, c := range clients {
		c.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	}
	return clients
}

// PostKey calls Post to send a request to /pay with the given key and body.
func (p *Proxy) PostKey(ctx context.Context, t *testing.T, c *http.Client, key, body string) *http.Response {
	t.Helper()
	return p.Post(ctx, t, c, Request{Target: "/pay", Key: key, Body: body})
}

// Post uses c to send a POST request with r's target, key, and body. The caller must read the
// response body.
func (p *Proxy) Post(ctx context.Context, t *testing.T, c *http.Client, r Request) *http.Response {
	t.Helper()
	p.AddSecrets(r.Key)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.Addr+r.Target, strings.NewReader(r.Body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Idempotency-Key", r.Key)
	res, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { res.Body.Close() })
	return res
}

// SendToEach sends r to each instance, retrying while the key is in progress, and returns one
// response per instance.
func SendToEach(t *testing.T, r Request, instances ...*Proxy) (responses []*Response) {
	t.Helper()
	for _, p := range instances {
		Eventually(t, "no longer in progress", func() bool {
			res := p.Send(t, r)
			if ParseProblem(res).Code == "in_progress" {
				return false
			}
			responses = append(responses, res)
			return true
		})
	}
	return responses
}

// SendUntilFinal retries r until it gets a complete response that is neither an in_progress nor a
// store_unavailable rejection.
func (p *Proxy) SendUntilFinal(t *testing.T, r Request) (res *Response) {
	t.Helper()
	Eventually(t, "a final response", func() bool {
		got := Receive(t, "response", p.SendAsync(r))
		if res = got.Response; got.Err != nil {
			return false
		}
		code := ParseProblem(res).Code
		return code != "in_progress" && code != "store_unavailable"
	})
	return res
}

// AwaitExpiry executes r and waits for its record to expire. Tests use it as a clock: when it
// returns, all earlier records on the same route have expired too, unless their TTL was extended.
func (p *Proxy) AwaitExpiry(t *testing.T, r Request) {
	t.Helper()
	p.Send(t, r).WantFresh(t, 201)
	Eventually(t, "the record to expire", func() bool { return p.Send(t, r).Get(ReplayHeader) == "" })
}

// AwaitUploadTimeout starts an incomplete upload to [UploadsRoute] and waits until the proxy closes
// the connection.
func (p *Proxy) AwaitUploadTimeout(t *testing.T) {
	t.Helper()
	c := p.Open(t, Request{Target: "/guarded-upload", Key: NewKey(), Unframed: true, Header: []string{"Content-Length: 10"}, Body: "01234"})
	if _, err := io.Copy(io.Discard, c); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the incomplete upload did not time out")
	}
}

// H2CClient returns a client that uses only HTTP/2 without TLS.
func H2CClient(t *testing.T) *http.Client {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: &protocols}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: Timeout}
}

// StartWaiters sends r to the payments route n times. It returns once all n requests are waiting
// for the original request to finish.
func (p *Proxy) StartWaiters(t *testing.T, n int, r Request) []Pending {
	t.Helper()
	before := p.Metric(t, `idemproxy_waiting{reason="duplicate",route="payments"}`)
	var all []Pending
	for range n {
		all = append(all, p.SendAsync(r))
	}
	p.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="payments"}`, before+float64(n))
	return all
}
