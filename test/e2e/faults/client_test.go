package faults

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/e2e/harness"
)

// A client can disconnect at any time. An incomplete request has no effect, but a request that the
// proxy has received in full runs to completion without its client.

// disconnect closes c by sending a TCP RST if reset is true, or a FIN otherwise.
func disconnect(c net.Conn, reset bool) {
	if reset {
		_ = c.(*net.TCPConn).SetLinger(0)
	}
	c.Close()
}

func TestClientDisconnectsDuringUpload(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawCreated, harness.PaymentsRoute)
	head := func(key, framing string) string {
		return fmt.Sprintf("POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key: %s\r\n%s\r\n\r\n", key, framing)
	}
	var keys []string
	for _, text := range []string{
		"Content-Length: 100|only this", "Transfer-Encoding: chunked|ff\r\nonly this", "Transfer-Encoding: chunked|9\r\nonly this\r\n", "Content-Length: 100|",
	} {
		for _, reset := range []bool{false, true} {
			framing, body, _ := strings.Cut(text, "|")
			key := harness.NewKey()
			keys = append(keys, key)
			c := p.Dial(t)
			c.Send(t, head(key, framing)+body)
			disconnect(c.Conn, reset)
		}
	}
	// An HTTP/2 client can abort in three ways: by resetting the stream, closing the connection, or
	// resetting the connection.
	for i := range 3 {
		key := harness.NewKey()
		keys = append(keys, key)
		c := harness.NewFrameClient(t, p)
		c.Post(t, 1, "/pay", key, "only this", false)
		switch i {
		case 0:
			if err := c.WriteRSTStream(1, http2.ErrCodeCancel); err != nil {
				t.Fatal(err)
			}
		case 1:
			c.Close()
		case 2:
			disconnect(c.Conn.(*harness.Conn).Conn, true)
		}
	}
	// Accept a lower bound, because requests on reset connections may never be counted in the
	// metrics.
	harness.Eventually(t, "all requests have finished", func() bool {
		m := p.Metrics(t)
		ended := m[`idemproxy_requests_total{outcome="rejected",route="payments"}`] + m[`idemproxy_requests_total{outcome="failed",route="payments"}`]
		return ended >= 6 && m[`idemproxy_in_flight{route="payments"}`] == 0
	})
	for _, key := range keys {
		up.WantKeyExecutions(t, key, 0)
		first := p.Send(t, harness.Request{Key: key, Body: "another one"}).WantFresh(t, 201)
		p.Send(t, harness.Request{Key: key, Body: "another one"}).WantReplayOf(t, first)
		up.WantKeyExecutions(t, key, 1)
	}
}

func TestClientDisconnectDoesNotCancelRequest(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	canceled := make(chan error, 10)
	up := harness.NewRawUpstream(t, func(c net.Conn, x harness.Execution) bool {
		g.Wait()
		// If the proxy had canceled the request, it would have closed this connection.
		_ = c.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		_, err := c.Read(make([]byte, 1))
		if ne, ok := errors.AsType[net.Error](err); !ok || !ne.Timeout() {
			canceled <- err
		}
		_ = c.SetReadDeadline(time.Time{})
		harness.RawCreated(c, x)
		return false // the read above may have consumed a byte, so the connection can't be reused
	})
	p := harness.Start(t, harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	var keys []string
	nextKey := func() string {
		keys = append(keys, harness.NewKey())
		return keys[len(keys)-1]
	}
	for _, body := range []string{"", "x"} {
		for _, reset := range []bool{false, true} {
			c := p.Open(t, harness.Request{Key: nextKey(), Body: body})
			g.AwaitArrival(t)
			disconnect(c.Conn, reset)
		}
	}
	for i := range 2 {
		c := harness.NewFrameClient(t, p)
		c.Post(t, 1, "/pay", nextKey(), "x", true)
		g.AwaitArrival(t)
		if i == 0 {
			if err := c.WriteRSTStream(1, http2.ErrCodeCancel); err != nil {
				t.Fatal(err)
			}
		} else {
			c.Close()
		}
	}
	bodies := []string{"", "", "x", "x", "x", "x"}
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, float64(len(keys))) // each disconnect marks its claim
	g.Open()
	for i, key := range keys {
		retry := p.SendUntilFinal(t, harness.Request{Key: key, Body: bodies[i]})
		if retry.Status != 201 || retry.Get(harness.ReplayHeader) != "true" || string(retry.Body) != fmt.Sprintf(`{"execution":%d}`, i+1) {
			t.Errorf("retry: got\n%s\nwant a replay of execution %d", retry, i+1)
		}
		up.WantKeyExecutions(t, key, 1)
	}
	select {
	case err := <-canceled:
		t.Errorf("the proxy canceled the upstream request: %v", err)
	default:
	}
	p.AwaitMetrics(t, map[string]float64{
		`clients_gone_total{route="payments"}`:                        6,
		`requests_total{outcome="executed",route="payments"}`:         6,
		`requests_total{outcome="failed",route="payments"}`:           0,
		`unknown_outcomes_total{cause="connection",route="payments"}`: 0,
	})
	p.AwaitLog(t, `"client_gone":true`, `"outcome":"executed"`, `"status":201`)
	if strings.Contains(p.Log.String(), `"status":502`) {
		t.Error("the log reports a 502, but no client received one")
	}
}

func TestResponseTimeoutAppliesAfterClientDisconnect(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewRawUpstream(t, harness.RawStall(g, ""))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 6s", Routes: harness.PaymentsRoute})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	c := p.Open(t, req)
	g.AwaitArrival(t)
	c.Close()
	p.SendUntilFinal(t, req).WantRejected(t, 409, "outcome_unknown")
	up.WantKeyExecutions(t, req.Key, 1)
	p.AwaitMetrics(t, map[string]float64{
		`clients_gone_total{route="payments"}`:                     1,
		`unknown_outcomes_total{cause="timeout",route="payments"}`: 1,
	})
}

// TestClientDisconnectsDuringLargeResponse disconnects the client in the middle of two responses:
// one that exceeds max_response_body, and one that is small enough to be recorded.
func TestClientDisconnectsDuringLargeResponse(t *testing.T) {
	t.Parallel()
	// larger than the socket buffers, but cheap to store
	sizes := map[string]int{"/large": 8 << 20, "/kept": 2 << 20}
	part := strings.Repeat("0123456789abcdef", 4<<10)
	up := harness.NewRawUpstream(t, func(c net.Conn, x harness.Execution) bool {
		size := sizes[strings.Fields(x.Head)[1]]
		_, _ = fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", size)
		for range size / len(part) {
			if _, err := io.WriteString(c, part); err != nil {
				return false
			}
		}
		return true
	})
	p := harness.Start(t, harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: `
  - {name: large, path: /large, max_response_body: 64KiB}
  - {name: kept, path: /kept, max_response_body: 32MiB}`})
	for _, target := range []string{"/large", "/kept"} {
		req := harness.Request{Target: target, Key: harness.NewKey(), Body: "x"}
		c := p.Open(t, req)
		if _, err := io.ReadFull(c, make([]byte, 100<<10)); err != nil {
			t.Fatal(err)
		}
		disconnect(c.Conn, true)
		retry := p.SendUntilFinal(t, req)
		if target == "/large" {
			retry.WantRejected(t, 409, "response_not_stored")
		} else if retry.Status != 200 || retry.Get(harness.ReplayHeader) != "true" || string(retry.Body) != strings.Repeat(part, sizes[target]/len(part)) {
			t.Errorf("retry: got %d bytes: %.300s, want a full replay", len(retry.Body), retry)
		}
		up.WantKeyExecutions(t, req.Key, 1)
	}
	p.AwaitMetrics(t, map[string]float64{
		`requests_total{outcome="executed",route="large"}`: 1, `requests_total{outcome="executed",route="kept"}`: 1,
	})
	p.AwaitMetricAtLeast(t, `clients_gone_total{route="large"}`, 1)
}

// TestClientDisconnectCancelsUnguardedRequest verifies that the proxy cancels an unguarded upstream
// request when its client disconnects, as any other reverse proxy does.
func TestClientDisconnectCancelsUnguardedRequest(t *testing.T) {
	t.Parallel()
	ended := make(chan string, 10)
	arrived := make(chan struct{}, 10)
	up := harness.NewUpstream(t, func(_ http.ResponseWriter, r *harness.UpstreamRequest) {
		arrived <- struct{}{}
		<-r.Ctx.Done()
		ended <- r.Target
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: optional, path: /optional, missing_header: pass-through}`})
	for _, target := range []string{"/free", "/optional"} {
		req := harness.Request{Target: target, Body: "x"}
		if target == "/free" {
			req.Key = harness.NewKey()
		}
		c := p.Open(t, req)
		harness.Receive(t, "request at the upstream", arrived)
		c.Close()
		if got := harness.Receive(t, "cancellation of the upstream request", ended); got != target {
			t.Errorf("canceled request = %s, want %s", got, target)
		}
	}
	up.WantExecutions(t, 2)
}
