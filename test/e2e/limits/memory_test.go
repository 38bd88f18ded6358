package limits

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// wantMemoryBelow checks that the process's peak resident memory is at most limitKiB.
func wantMemoryBelow(t *testing.T, p *harness.Proxy, limitKiB int, scenario string) {
	t.Helper()
	peak := p.MemoryKiB(t, "VmHWM")
	t.Logf("%s: peak memory %d KiB", scenario, peak)
	if peak > limitKiB {
		t.Errorf("%s used %d KiB of memory, want at most %d", scenario, peak, limitKiB)
	}
}

// TestBoundedMemoryOfLargeResponses records 24 responses concurrently and then replays them
// concurrently. Each response is 30 MB and has a Content-Length header.
func TestBoundedMemoryOfLargeResponses(t *testing.T) {
	const responses, size = 24, 30_000_000
	g, body := harness.NewGate(t), harness.RandomBody(1, size)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = w.Write(body[:100_000])
		g.Wait()
		_, _ = w.Write(body[100_000:])
	})
	p := harness.StartReleaseBuild(t, harness.Config{Store: harness.RedisStoreAt(testenv.StartRedis(t).Addr(), harness.Timeout), UpstreamURL: up.URL, Routes: harness.ResumableRoute})
	client, want := harness.HTTPClients(t)["HTTP/1.1"], sha256.Sum256(body)
	client.Timeout = 0 // transferring 1.4 GB is slow on a busy machine
	var keys [responses]string
	for i := range keys {
		keys[i] = harness.NewKey()
	}
	for _, scenario := range []string{"24 responses of 30 MB", "24 replays of 30 MB"} {
		var wg sync.WaitGroup
		for _, k := range keys {
			wg.Go(func() {
				req, _ := http.NewRequestWithContext(context.Background(), "POST", "http://"+p.Addr+"/pay", strings.NewReader("x"))
				req.Header.Set("Idempotency-Key", k)
				res, err := client.Do(req)
				if err != nil {
					t.Error(err)
					return
				}
				defer res.Body.Close()
				sum := sha256.New()
				if n, err := io.Copy(sum, res.Body); err != nil || !bytes.Equal(sum.Sum(nil), want[:]) {
					t.Errorf("got %d bytes and error %v, want the upstream's body unchanged", n, err)
				}
			})
		}
		if scenario == "24 responses of 30 MB" {
			for range responses {
				g.AwaitArrival(t)
			}
			g.Open()
		}
		wg.Wait()
		up.WantExecutions(t, responses)
		wantMemoryBelow(t, p, 110*harness.MiB/1024, scenario)
	}
}

// TestBoundedMemoryOfSlowUploads runs 200 clients, each of which declares a 1 MiB body but sends
// only part of it.
func TestBoundedMemoryOfSlowUploads(t *testing.T) {
	const clients, size = 200, harness.MiB
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartReleaseBuild(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "body_timeout: 10m", Routes: harness.PaymentsRoute})
	conns := make([]*harness.Conn, clients)
	for i := range conns {
		conns[i] = p.Open(t, harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{"Content-Length: " + strconv.Itoa(size)}})
	}
	part := make([]byte, 20_000)
	for range 5 {
		for _, c := range conns {
			if _, err := c.Write(part); err != nil {
				t.Fatal(err)
			}
		}
	}
	harness.Eventually(t, "the partial bodies to be buffered", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") >= clients*5*20_000 })
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
	up.WantExecutions(t, 1)
	wantMemoryBelow(t, p, 100*harness.MiB/1024, "200 slow uploads")
}

// TestBoundedMemoryOfConnections opens three kinds of connections, 1,000 of each: connections
// stalled in the request headers, idle HTTP/1.1 connections, and idle HTTP/2 connections. They must
// use little memory and must not affect other clients.
func TestBoundedMemoryOfConnections(t *testing.T) {
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartReleaseBuild(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "read_header_timeout: 5m", Routes: harness.PaymentsRoute,
		// With the proxy's default GC settings, up to 16 MiB of garbage would skew the measurement.
		Env: []string{"GOGC=100"},
	})
	const perKind = 1000
	before := p.MemoryKiB(t, "VmRSS")
	for _, kind := range []struct {
		name, prefix string
		responds     bool
		maxKiB       int // memory limit per connection
	}{
		{"Slowloris", "POST /pay HTTP/1.1\r\nHost: service.example\r\nX-Slow: ", false, 40},
		{"idle", "GET /x HTTP/1.1\r\nHost: service.example\r\n\r\n", true, 40},
		{"idle HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00", true, 100},
	} {
		// Await each response before opening the next connection. Otherwise, the measurement would
		// include the buffers and upstream connections of the requests that happen to overlap.
		for range perKind {
			c := p.Dial(t)
			c.Send(t, kind.prefix)
			if !kind.responds {
				continue
			}
			if _, err := c.Read(make([]byte, 1)); err != nil {
				t.Fatalf("%s: %v", kind.name, err)
			}
		}
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
		after := p.MemoryKiB(t, "VmRSS")
		if after-before > perKind*kind.maxKiB {
			t.Errorf("%s: got %d KiB for %d connections, want at most %d KiB each", kind.name, after-before, perKind, kind.maxKiB)
		}
		before = after
	}
}
