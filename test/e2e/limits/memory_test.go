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
	"idemproxy/test/testenv"
)

// wantMemoryBelow checks that the process never took more memory than this.
func wantMemoryBelow(t *testing.T, p *harness.Proxy, below int, doing string) {
	t.Helper()
	peak := p.MemoryKiB(t, "VmHWM")
	t.Logf("%s: at most %d KiB", doing, peak)
	if peak > below {
		t.Errorf("%s took %d KiB of memory, want at most %d", doing, peak, below)
	}
}

// Twenty-four responses of 30 MB, whose length is known, are recorded at once, and then replayed at once.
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
	client.Timeout = 0 // on a busy machine 1.4 GB take their time
	var keys [responses]string
	for i := range keys {
		keys[i] = harness.NewKey()
	}
	for _, doing := range []string{"24 responses of 30 MB", "24 replays of 30 MB"} {
		var all sync.WaitGroup
		for _, k := range keys {
			all.Go(func() {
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
					t.Errorf("%d other bytes came through, %v", n, err)
				}
			})
		}
		if doing == "24 responses of 30 MB" {
			for range responses {
				g.AwaitArrival(t)
			}
			g.Open()
		}
		all.Wait()
		up.WantExecutions(t, responses)
		wantMemoryBelow(t, p, 100*harness.MiB/1024, doing)
	}
}

// Two hundred clients that announce a mebibyte each and take their time.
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
	harness.Eventually(t, "holding what was sent", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") >= clients*5*20_000 })
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
	up.WantExecutions(t, 1)
	wantMemoryBelow(t, p, 100*harness.MiB/1024, "200 slow uploads")
}

// A thousand connections that send a head and never end it, a thousand idle ones, and a
// thousand idle ones of HTTP/2 leave another client alone.
func TestBoundedMemoryOfConnections(t *testing.T) {
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartReleaseBuild(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "read_header_timeout: 5m", Routes: harness.PaymentsRoute})
	const each = 1000
	before := p.MemoryKiB(t, "VmRSS")
	for _, kind := range []struct {
		name, begin string
		responds    bool
		most        int // KiB a connection
	}{
		{"slow-loris", "POST /pay HTTP/1.1\r\nHost: service.example\r\nX-Slow: ", false, 40},
		{"idle", "GET /x HTTP/1.1\r\nHost: service.example\r\n\r\n", true, 40},
		{"idle HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00", true, 100},
	} {
		var conns []*harness.Conn
		for range each {
			c := p.Dial(t)
			c.Send(t, kind.begin)
			conns = append(conns, c)
		}
		if kind.responds {
			for _, c := range conns {
				if _, err := c.Read(make([]byte, 1)); err != nil {
					t.Fatalf("%s: %v", kind.name, err)
				}
			}
		}
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "x"}, 201)
		after := p.MemoryKiB(t, "VmRSS")
		if after-before > each*kind.most {
			t.Errorf("%s: %d KiB for %d connections, want at most %d each", kind.name, after-before, each, kind.most)
		}
		before = after
	}
}
