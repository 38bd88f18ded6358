package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"
)

// keyLength is the length of every idempotency key. It matches the length of a UUID.
const keyLength = 36

// errRejected means that the proxy responded with 503 and did not forward the request.
var errRejected = errors.New("rejected with status 503")

// A client sends sequential requests over one connection. To minimize the load generator's CPU
// usage, it writes prebuilt requests and parses only the parts of the response that it checks.
type client struct {
	conn   net.Conn
	reader *bufio.Reader

	request []byte
	key     []byte // subslice of the request field that holds the idempotency key
	prefix  string // key prefix, unique across clients and runs
	next    int    // sequence number of the next key
	paid    int    // number of requests that the upstream executed

	status    int
	replayed  bool
	body      []byte // body of the last response
	recorded  []byte // expected body of a replayed response
	latencies []time.Duration
}

// newClient returns a client that posts to path. The key prefix must be unique.
func newClient(path, prefix string) *client {
	const body = `{"amount":1999,"currency":"eur","customer":"cus_9s6XKzkNRiz8i3","description":"order 4711"}`
	c := &client{prefix: prefix}
	c.request = fmt.Appendf(nil, "POST %s HTTP/1.1\r\nHost: payments.example\r\nAuthorization: Bearer sk_test_4eC39HqLyjWDarjtT1zdp7dc\r\n"+
		"User-Agent: bench\r\nAccept: application/json\r\nContent-Type: application/json\r\nIdempotency-Key: ", path)
	start := len(c.request)
	c.request = fmt.Appendf(c.request, "%*s\r\nContent-Length: %d\r\n\r\n%s", keyLength, "", len(body), body)
	c.key = c.request[start : start+keyLength]
	return c
}

// connect dials the proxy. The deadline applies to all I/O on the connection.
func (c *client) connect(addr string, deadline time.Time) error {
	conn, err := net.DialTimeout("tcp", addr, 5*time.Second)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	c.conn, c.reader = conn, bufio.NewReader(conn)
	return conn.SetDeadline(deadline)
}

func (c *client) close() {
	if c.conn != nil {
		_ = c.conn.Close() // no responses are pending, so the error doesn't matter
	}
}

// pay sends a request with a new key and expects the upstream to execute it.
func (c *client) pay() error {
	copy(c.key, c.prefix)
	copy(c.key[len(c.prefix):], fmt.Appendf(nil, "%0*d", keyLength-len(c.prefix), c.next))
	c.next++
	if err := c.exchange(); err != nil {
		return err
	}
	if c.replayed || !bytes.HasPrefix(c.body, []byte(`{"id":"pay_`)) {
		return fmt.Errorf("not a new response from the upstream: replayed is %v, body %q", c.replayed, c.body)
	}
	c.recorded = append(c.recorded[:0], c.body...)
	c.paid++
	return nil
}

// payUntilAccepted calls pay until the proxy doesn't reject the request.
func (c *client) payUntilAccepted() error {
	for {
		if err := c.pay(); !errors.Is(err, errRejected) {
			return err
		}
	}
}

// retry resends the last request and checks that the response is an identical replay.
func (c *client) retry() error {
	if err := c.exchange(); err != nil {
		return err
	}
	if !c.replayed || !bytes.Equal(c.body, c.recorded) {
		return fmt.Errorf("not a replay of %q: replayed is %v, body %q", c.recorded, c.replayed, c.body)
	}
	return nil
}

// exchange sends the request and reads the response, which must have status 201.
func (c *client) exchange() error {
	if _, err := c.conn.Write(c.request); err != nil {
		return fmt.Errorf("send: %w", err)
	}
	length, err := c.readHead()
	if err != nil {
		return fmt.Errorf("read header: %w", err)
	}
	c.body = append(c.body[:0], make([]byte, length)...)
	if _, err := io.ReadFull(c.reader, c.body); err != nil {
		return fmt.Errorf("read body: %w", err)
	}
	if c.status == 503 {
		return fmt.Errorf("%w: %s", errRejected, c.body)
	}
	if c.status != 201 {
		return fmt.Errorf("got status %d, want 201: %s", c.status, c.body)
	}
	return nil
}

// readHead reads the status line and the header fields, and returns the length of the body.
func (c *client) readHead() (length int, err error) {
	line, err := c.reader.ReadSlice('\n')
	if err != nil {
		return 0, err
	}
	if len(line) < len("HTTP/1.1 201") {
		return 0, fmt.Errorf("not a status line: %q", line)
	}
	// an invalid status yields 0, which exchange rejects
	c.status, _ = strconv.Atoi(string(line[9:12]))

	c.replayed, length = false, -1
	for {
		if line, err = c.reader.ReadSlice('\n'); err != nil {
			return 0, err
		}
		name, value, found := bytes.Cut(line, []byte(":"))
		switch {
		case !found && length < 0:
			return 0, errors.New("the response has no Content-Length")
		case !found:
			return length, nil
		case bytes.EqualFold(name, []byte("Content-Length")):
			if length, err = strconv.Atoi(string(bytes.TrimSpace(value))); err != nil || length < 0 || length > 1<<20 {
				return 0, fmt.Errorf("bad Content-Length %q", value)
			}
		case bytes.EqualFold(name, []byte("X-Idempotent-Replay")):
			c.replayed = string(bytes.TrimSpace(value)) == "true"
		}
	}
}
