package harness

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// Execution is a request that an upstream has received in full. Tests count every such request as
// executed.
type Execution struct {
	Key     string // from Idempotency-Key or X-Idempotency-Key
	Body    string
	Head    string // raw request line and header; HTTP/1.1 only
	ConnSeq int    // position among the requests on the same connection, starting at 1
	Seq     int    // position among the upstream's executions, starting at 1
}

// Response returns a raw 201 response whose body identifies the execution.
func (x Execution) Response() string {
	body := fmt.Sprintf(`{"execution":%d}`, x.Seq)
	return fmt.Sprintf("HTTP/1.1 201 Created\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
}

// executionLog records an upstream's executions.
type executionLog struct {
	mu  sync.Mutex
	all []Execution
}

func (e *executionLog) add(x Execution) Execution {
	e.mu.Lock()
	defer e.mu.Unlock()
	x.Seq = len(e.all) + 1
	e.all = append(e.all, x)
	return x
}

// Executions returns the executed requests that have the given key.
func (e *executionLog) Executions(key string) []Execution {
	e.mu.Lock()
	defer e.mu.Unlock()
	var found []Execution
	for _, x := range e.all {
		if x.Key == key {
			found = append(found, x)
		}
	}
	return found
}

// WantKeyExecutions checks that the upstream executed exactly want requests with the given key.
func (e *executionLog) WantKeyExecutions(t *testing.T, key string, want int) {
	t.Helper()
	if got := len(e.Executions(key)); got != want {
		t.Fatalf("the upstream executed this key %d times, want %d", got, want)
	}
}

// A RawHandler responds to a complete request on a RawUpstream. It reports whether to keep the
// connection open.
type RawHandler func(c net.Conn, x Execution) bool

// RawCreated is the RawHandler equivalent of [Created].
func RawCreated(c net.Conn, x Execution) bool {
	_, err := io.WriteString(c, x.Response())
	return err == nil
}

// RawUpstream is an HTTP/1.1 upstream whose handlers write directly to the TCP connection.
type RawUpstream struct {
	executionLog
	addr, URL string

	mu sync.Mutex
	do RawHandler
}

// NewRawUpstream starts a RawUpstream that runs until the test ends.
func NewRawUpstream(t *testing.T, do RawHandler) *RawUpstream {
	t.Helper()
	l := Listen(t)
	u := &RawUpstream{addr: l.Addr().String(), URL: "http://" + l.Addr().String(), do: do}
	ServeConns(t, l, u.serve)
	return u
}

// SetHandler sets the handler for subsequent requests.
func (u *RawUpstream) SetHandler(do RawHandler) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.do = do
}

func (u *RawUpstream) serve(c net.Conn) {
	var seen bytes.Buffer
	r := bufio.NewReader(io.TeeReader(c, &seen))
	for nth := 1; ; nth++ {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		body, err := io.ReadAll(req.Body)
		if err != nil {
			return
		}
		if req.UserAgent() == ProbeAgent {
			_, _ = io.WriteString(c, "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
			return
		}

		head, _, _ := strings.Cut(seen.String(), "\r\n\r\n")
		seen.Reset()
		key := req.Header.Get("Idempotency-Key") + req.Header.Get("X-Idempotency-Key")
		x := u.add(Execution{Key: key, Body: string(body), Head: head, ConnSeq: nth})
		u.mu.Lock()
		do := u.do
		u.mu.Unlock()
		if !do(c, x) {
			return
		}
	}
}

// RawResponse returns a handler that writes response and closes the connection with FIN.
func RawResponse(response string) RawHandler {
	return func(c net.Conn, _ Execution) bool {
		_, _ = io.WriteString(c, response)
		return false
	}
}

// RawReset returns a handler that writes the given response and then resets the connection. The
// response may be empty.
func RawReset(response string) RawHandler {
	return func(c net.Conn, _ Execution) bool {
		_, _ = io.WriteString(c, response)
		_ = c.(*net.TCPConn).SetLinger(0)
		return false
	}
}

// RawStall returns a handler that writes the given response, waits for g to open, and then closes
// the connection.
func RawStall(g *Gate, response string) RawHandler {
	return func(c net.Conn, _ Execution) bool {
		_, _ = io.WriteString(c, response)
		g.Wait()
		return false
	}
}

// RawGated returns a handler that waits for g to open and then calls the given handler.
func RawGated(g *Gate, then RawHandler) RawHandler {
	return func(c net.Conn, x Execution) bool {
		g.Wait()
		return then(c, x)
	}
}

// RawCreatedLarge returns a handler that responds with 201 and an incompressible 64 KiB body.
func RawCreatedLarge() RawHandler {
	large := RandomBody(0, 64<<10)
	return RawResponse(fmt.Sprintf("HTTP/1.1 201 Created\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s", len(large), large))
}

// StartInFlight sends req and returns once the request is blocked in the upstream. Opening the
// returned gate lets the request complete.
func StartInFlight(t *testing.T, p *Proxy, up *RawUpstream, req Request) (Pending, *Gate) {
	t.Helper()
	g := NewGate(t)
	up.SetHandler(RawGated(g, RawCreated))
	d := p.SendAsync(req)
	g.AwaitArrival(t)
	up.SetHandler(RawCreated)
	return d, g
}
