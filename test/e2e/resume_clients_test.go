package e2e

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"
)

// Clients that make it hard to follow a response.

// An HTTP/1.0 client takes the end of a connection for that of a response. So it sees an error when the service
// breaks off or the proxy is killed.
func TestAnOldClientSeesThatAResponseBreaksOff(t *testing.T) {
	t.Parallel()
	for _, kills := range []bool{false, true} {
		g := newGate(t)
		up := newUpstream(t, halves(3_000_000, g))
		p := start(t, setup{upstream: up.url, routes: resumable})
		var all []net.Conn
		for range 2 {
			c, err := net.Dial("tcp", p.addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(patience))
			fmt.Fprintf(c, "POST /pay HTTP/1.0\r\nIdempotency-Key: k\r\nContent-Length: %d\r\n\r\nbroken %s", len("broken "+stream), stream)
			if _, err := io.ReadFull(c, make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			all = append(all, c)
		}
		if kills {
			p.kill()
		}
		g.open()
		for i, c := range all {
			if n, err := io.Copy(io.Discard, c); err == nil {
				t.Errorf("client %d, proxy killed: %v: an end after %d bytes", i, kills, n)
			}
		}
		up.saw(t, 1)
	}
}

// Those who follow a response that is silent leave room for others.
func TestFollowersLeaveRoom(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, events(stream, g))
	p := start(t, setup{upstream: up.url, limits: "max_buffered_bytes: 4MiB", routes: strings.Replace(resumable, "{", "{max_request_body: 2MiB, ", 1)})
	client, key := bothClients(t)["h2c"], newKey()
	for range 4 {
		first(t, p.ask(t.Context(), t, client, key, ""))
		eventually(t, "what it needs no more is free", func() bool { return p.metric(t, "idemproxy_buffered_bytes") < mebibyte })
	}
	up.responds(created)
	p.send(t, request{key: newKey(), body: strings.Repeat("x", 2*mebibyte)}).fresh(t, 201)
	p.counted(t, map[string]float64{`in_flight{route="payments"}`: 4}) // all are still there
	g.open()
}
