package harness

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// UpstreamRequest is a request as the upstream received it.
type UpstreamRequest struct {
	Seq    int // arrival order, starting at 1
	Method string
	Target string // raw request target
	Host   string
	Header http.Header
	Body   []byte
	Err    error // error from reading the body
	Ctx    context.Context

	Trailer http.Header
}

// A Handler responds to a request.
type Handler func(w http.ResponseWriter, r *UpstreamRequest)

// Upstream is the HTTP server behind the proxy. It records the requests that it receives.
type Upstream struct {
	Addr, URL string
	Server    *http.Server

	mu       sync.Mutex
	requests []*UpstreamRequest
	Handler  Handler
	probes   []UpstreamRequest
	onProbe  Handler
}

// ProbeAgent is the User-Agent of the requests with which the proxy checks whether its upstream is
// down.
const ProbeAgent = "idemproxy-probe"

// SetProbeHandler sets the handler for the proxy's probes, which get 200 by default. Probes don't
// count as requests.
func (u *Upstream) SetProbeHandler(h Handler) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.onProbe = h
}

// Probes returns the probes received so far.
func (u *Upstream) Probes() []UpstreamRequest {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Clone(u.probes)
}

func (u *Upstream) serveProbe(w http.ResponseWriter, probe *UpstreamRequest) {
	u.mu.Lock()
	u.probes = append(u.probes, *probe)
	h := u.onProbe
	u.mu.Unlock()
	if h != nil {
		h(w, probe)
	}
}

// Created responds with 201 and a JSON body that contains the request's sequence number.
func Created(w http.ResponseWriter, r *UpstreamRequest) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintf(w, `{"execution":%d}`, r.Seq)
}

// NewUpstream starts an Upstream that runs until the test ends.
func NewUpstream(t *testing.T, response Handler) *Upstream {
	t.Helper()
	return NewUpstreamOnPort(t, 0, response)
}

// NewUpstreamOnPort is like [NewUpstream], but listens on the given port. If the test closes the
// server early, pass a port from [testenv.FreePort]. Otherwise, another test might start listening
// on the same port.
func NewUpstreamOnPort(t *testing.T, port int, response Handler) *Upstream {
	t.Helper()
	l, err := testenv.Listen(LocalAddr(port))
	if err != nil {
		t.Fatal(err)
	}
	u := &Upstream{Addr: l.Addr().String(), Handler: response}
	u.URL = "http://" + u.Addr
	u.Server = &http.Server{Handler: u, ReadHeaderTimeout: Timeout, DisableGeneralOptionsHandler: true}
	go u.Server.Serve(l)
	t.Cleanup(func() { u.Server.Close() })
	return u
}

func (u *Upstream) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	got := &UpstreamRequest{Method: r.Method, Target: r.RequestURI, Host: r.Host, Header: r.Header.Clone(), Ctx: r.Context()}
	if r.UserAgent() == ProbeAgent {
		u.serveProbe(w, got)
		return
	}
	u.mu.Lock()
	u.requests = append(u.requests, got)
	got.Seq = len(u.requests)
	response := u.Handler
	u.mu.Unlock()
	body, err := io.ReadAll(r.Body)
	u.mu.Lock()
	got.Body, got.Trailer, got.Err = body, r.Trailer.Clone(), err
	u.mu.Unlock()
	response(w, got)
}

// SetHandler sets the handler for subsequent requests.
func (u *Upstream) SetHandler(h Handler) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.Handler = h
}

// Requests returns the requests received so far.
func (u *Upstream) Requests() []UpstreamRequest {
	u.mu.Lock()
	defer u.mu.Unlock()
	var all []UpstreamRequest
	for _, r := range u.requests {
		all = append(all, *r)
	}
	return all
}

// Last returns the most recent request. It fails the test if there have been no requests.
func (u *Upstream) Last(t *testing.T) UpstreamRequest {
	t.Helper()
	all := u.Requests()
	if len(all) == 0 {
		t.Fatal("the upstream received nothing")
	}
	return all[len(all)-1]
}

// WantExecutions checks how many requests reached the upstream.
func (u *Upstream) WantExecutions(t *testing.T, want int) {
	t.Helper()
	if got := len(u.Requests()); got != want {
		t.Fatalf("the upstream received %d requests, want %d", got, want)
	}
}

// WantBodyExecutions checks how many requests with the given body reached the upstream.
func (u *Upstream) WantBodyExecutions(t *testing.T, body string, want int) {
	t.Helper()
	all := u.Requests()
	all = slices.DeleteFunc(all, func(r UpstreamRequest) bool { return string(r.Body) != body })
	if len(all) != want {
		t.Fatalf("the upstream executed this request %d times, want %d", len(all), want)
	}
}

// Hijack returns a handler that writes the raw response directly to the connection and then closes
// the connection.
func Hijack(raw string) Handler {
	return func(w http.ResponseWriter, _ *UpstreamRequest) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(Timeout))
		_, _ = io.WriteString(conn, raw)
	}
}

// DropConnection returns a handler that closes the connection without responding.
func DropConnection() Handler { return Hijack("") }

// TruncateResponse returns a handler that closes the connection in the middle of an error response.
// As with [DropConnection], the client gets 502 upstream_failed and the outcome is unknown, but the
// proxy makes no retry of its own.
func TruncateResponse() Handler {
	return Hijack("HTTP/1.1 504 Gateway Timeout\r\nContent-Length: 100\r\n\r\n")
}

// Gated returns a handler that waits for g to open and then calls the provided handler.
func Gated(g *Gate, then Handler) Handler {
	return func(w http.ResponseWriter, r *UpstreamRequest) {
		g.Wait()
		then(w, r)
	}
}

// Text returns a handler that responds with the given status and body. The handler sets no headers.
func Text(status int, body string) Handler {
	return func(w http.ResponseWriter, _ *UpstreamRequest) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

// ServeUpstream starts an Upstream on l with the given protocols. It doesn't set Addr or URL.
func ServeUpstream(t *testing.T, l net.Listener, protocols *http.Protocols, response Handler) *Upstream {
	t.Helper()
	u := &Upstream{Handler: response}
	u.Server = &http.Server{Handler: u, Protocols: protocols, ReadHeaderTimeout: Timeout}
	go u.Server.Serve(l)
	t.Cleanup(func() { u.Server.Close() })
	return u
}

// TwoEvents returns a handler that flushes one event, waits for g to open, and sends a second event
// and a trailer. The response has the given content type.
func TwoEvents(contentType string, g *Gate) Handler {
	return func(w http.ResponseWriter, _ *UpstreamRequest) {
		w.Header().Set("Content-Type", contentType)
		w.Header().Set("Trailer", "X-Sum")
		_, _ = io.WriteString(w, "one\n\n")
		_ = http.NewResponseController(w).Flush()
		g.Wait()
		_, _ = io.WriteString(w, "two\n\n")
		w.Header().Set("X-Sum", "2")
	}
}
