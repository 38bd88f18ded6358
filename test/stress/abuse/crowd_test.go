package abuse

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

const webSocketRequest = "GET /chat HTTP/1.1\r\nHost: service.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"

var errRejected = errors.New("rejected with 503")

// echoWebSocket accepts an upgrade, and sends back all bytes that it receives.
func echoWebSocket(w http.ResponseWriter, _ *http.Request) {
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer conn.Close()
	_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	// The wrappers prevent splicing, which takes two more file descriptors.
	_, _ = io.CopyBuffer(struct{ io.Writer }{conn}, struct{ io.Reader }{conn}, make([]byte, 16<<10))
}

// A rawClient is an HTTP/1.1 connection. It is much cheaper than an http.Client.
type rawClient struct {
	net.Conn
	reader *bufio.Reader
}

func getRequest(target string) string {
	return "GET " + target + " HTTP/1.1\r\nHost: service.example\r\n\r\n"
}

// send sends a request and reads the response header, which must have the given status.
func (c *rawClient) send(request string, status int) (io.Reader, error) {
	_ = c.SetDeadline(time.Now().Add(2 * harness.Timeout))
	if _, err := io.WriteString(c, request); err != nil {
		return nil, err
	}
	res, err := http.ReadResponse(c.reader, nil)
	switch {
	case err != nil:
		return nil, err
	case res.StatusCode == http.StatusServiceUnavailable:
		return nil, errRejected
	case res.StatusCode != status:
		return nil, fmt.Errorf("got status %d, want %d", res.StatusCode, status)
	}
	return res.Body, nil
}

// get sends a request to the crowd's upstream and reads the whole response.
func (c *rawClient) get(target string) error {
	body, err := c.send(getRequest(target), http.StatusOK)
	if err != nil {
		return err
	}
	return expectRest(body, lastMessage)
}

// expectNext checks that want is the next data in r.
func expectNext(r io.Reader, want []byte) error {
	got := make([]byte, len(want))
	if _, err := io.ReadFull(r, got); err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return errors.New("got the wrong data")
	}
	return nil
}

// expectRest checks that want is all the remaining data in r.
func expectRest(r io.Reader, want []byte) error {
	got, err := io.ReadAll(r)
	if err == nil && !bytes.Equal(got, want) {
		return fmt.Errorf("got %.100q, want %q", got, want)
	}
	return err
}

var (
	firstMessage = []byte("data: first\n\n")
	lastMessage  = []byte("data: last\n\n")
	largeMessage = harness.RandomBody(1, 32<<10)
)

// A crowd is a set of well-behaved clients that mostly wait, together with their upstream.
type crowd struct {
	t     *testing.T
	event chan struct{} // closed to answer the long polls and end the streams
	// target of a long poll to a channel that is closed when it reaches the upstream
	polls    sync.Map
	lastPoll atomic.Int64
	full     atomic.Bool // the proxy has rejected a client or closed an idle connection

	mu     sync.Mutex
	conns  []net.Conn
	checks []func() error // one for each admitted client
}

// A clientKind starts a client on a new connection, and returns once the proxy has admitted or
// rejected it. After the crowd's event, check reports an error unless the client still works.
type clientKind func(c *rawClient) (check func() error, err error)

func newCrowd(t *testing.T) *crowd { return &crowd{t: t, event: make(chan struct{})} }

// ServeHTTP is the upstream.
func (cr *crowd) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/chat":
		echoWebSocket(w, r)
		return
	case "/poll":
		if arrived, ok := cr.polls.LoadAndDelete(r.RequestURI); ok {
			close(arrived.(chan struct{}))
		}
		cr.awaitEvent()
	case "/events":
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = w.Write(firstMessage)
		_ = http.NewResponseController(w).Flush()
		cr.awaitEvent()
	}
	_, _ = w.Write(lastMessage)
}

func (cr *crowd) awaitEvent() {
	select {
	case <-cr.event:
	case <-cr.t.Context().Done():
	}
}

// webSocket starts with a large message, because a buffer uses no memory until it is written to.
func (cr *crowd) webSocket(c *rawClient) (func() error, error) {
	if _, err := c.send(webSocketRequest, http.StatusSwitchingProtocols); err != nil {
		return nil, err
	}
	echo := func(message []byte) error {
		if _, err := c.Write(message); err != nil {
			return err
		}
		return expectNext(c.reader, message)
	}
	return func() error { return echo(lastMessage) }, echo(largeMessage)
}

// longPoll waits for its response header until the event.
func (cr *crowd) longPoll(c *rawClient) (func() error, error) {
	target := fmt.Sprint("/poll?", cr.lastPoll.Add(1))
	arrived, answered := make(chan struct{}), make(chan error, 1)
	cr.polls.Store(target, arrived)
	go func() { answered <- c.get(target) }()
	select {
	case <-arrived:
		return func() error { return <-answered }, nil
	case err := <-answered:
		return nil, fmt.Errorf("before reaching the upstream: %w", err)
	}
}

// eventStream receives one Server-Sent Event, and then nothing until the crowd's event.
func (cr *crowd) eventStream(c *rawClient) (func() error, error) {
	body, err := c.send(getRequest("/events"), http.StatusOK)
	if err != nil {
		return nil, err
	}
	return func() error { return expectRest(body, lastMessage) }, expectNext(body, firstMessage)
}

// idleConnection makes one request and keeps its connection open. Its check makes another.
func (cr *crowd) idleConnection(c *rawClient) (func() error, error) {
	if err := c.get("/page"); err != nil {
		return nil, err
	}
	var watcher sync.WaitGroup
	watcher.Go(func() {
		_, _ = c.reader.Peek(1)
		cr.full.Store(true)
	})
	return func() error {
		_ = c.SetReadDeadline(time.Now())
		watcher.Wait()
		defer c.Close() // makes room for the next client's request
		return c.get("/page")
	}, nil
}

// dial opens a connection that lasts until the end of the test.
func (cr *crowd) dial(p *harness.Proxy) (*rawClient, error) {
	conn, err := net.DialTimeout("tcp", p.Addr, harness.Timeout)
	if err != nil {
		return nil, err
	}
	cr.mu.Lock()
	defer cr.mu.Unlock()
	if cr.conns = append(cr.conns, conn); len(cr.conns) == 1 {
		cr.t.Cleanup(func() { // registered only now, so that it runs before the proxy is stopped
			for _, conn := range cr.conns {
				conn.Close()
			}
		})
	}
	return &rawClient{conn, bufio.NewReaderSize(conn, 512)}, nil
}

// add starts one client.
func (cr *crowd) add(p *harness.Proxy, kind clientKind) error {
	c, err := cr.dial(p)
	if err != nil {
		return err
	}
	check, err := kind(c)
	if err != nil {
		c.Close()
		return err
	}
	cr.mu.Lock()
	defer cr.mu.Unlock()
	cr.checks = append(cr.checks, check)
	return nil
}

// fill adds up to n clients, until the proxy rejects one or closes an idle connection. It returns
// the number of clients that were admitted.
func (cr *crowd) fill(p *harness.Proxy, kind clientKind, n int) int {
	var started, admitted atomic.Int64
	var workers sync.WaitGroup
	for range 4 {
		workers.Go(func() {
			for !cr.full.Load() && started.Add(1) <= int64(n) {
				err := cr.add(p, kind)
				if err == nil {
					admitted.Add(1)
					continue
				}
				cr.full.Store(true)
				if !errors.Is(err, errRejected) {
					cr.t.Errorf("a client failed after %d were admitted: %v", admitted.Load(), err)
				}
			}
		})
	}
	workers.Wait()
	return int(admitted.Load())
}

// finish triggers the event, and returns the errors of the admitted clients that no longer work.
func (cr *crowd) finish() *failures {
	close(cr.event)
	broken := new(failures)
	for _, check := range cr.checks {
		broken.add(check())
	}
	return broken
}

// failures counts the errors of many clients. It is safe for concurrent use.
type failures struct {
	mu                    sync.Mutex
	total, rejected, lost int
	firstLoss             error
}

// add records the result of one client or request.
func (f *failures) add(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.total++
	if errors.Is(err, errRejected) {
		f.rejected++
	} else if err != nil {
		if f.lost++; f.lost == 1 {
			f.firstLoss = err
		}
	}
}

// wantNone fails the test if any error was recorded. The clients must have finished.
func (f *failures) wantNone(t *testing.T, what string) {
	t.Helper()
	if f.rejected > 0 {
		t.Errorf("%d of %d %s got 503", f.rejected, f.total, what)
	}
	if f.lost > 0 {
		t.Errorf("%d of %d %s failed, the first with: %v", f.lost, f.total, what, f.firstLoss)
	}
}
