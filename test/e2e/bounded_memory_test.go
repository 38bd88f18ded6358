package e2e

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// startPlain is start for the program as it is shipped; its memory can be measured.
func startPlain(t *testing.T, s setup) *proxy {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("memory is read from /proc")
	}
	var err error
	if s.binary, err = plainBinary(); err != nil {
		t.Fatal(err)
	}
	return start(t, s)
}

// plainBinary is the program without the race detector, which takes many times the memory.
var plainBinary = sync.OnceValues(func() (string, error) {
	return build("plain", "CGO_ENABLED=0", "-trimpath", "-tags", "grpcnotrace,noman")
})

// memory is a line of the process's status, in KiB: VmRSS now, VmHWM at most so far.
func (p *proxy) memory(t *testing.T, name string) int {
	t.Helper()
	status, err := os.ReadFile("/proc/" + itoa(p.cmd.Process.Pid) + "/status")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		if rest, ok := strings.CutPrefix(line, name+":"); ok {
			kib, err := strconv.Atoi(strings.TrimSuffix(strings.TrimSpace(rest), " kB"))
			if err != nil {
				t.Fatal(err)
			}
			return kib
		}
	}
	t.Fatalf("no %s", name)
	return 0
}

// stays checks that the process never took more memory than this.
func (p *proxy) stays(t *testing.T, below int, doing string) {
	t.Helper()
	peak := p.memory(t, "VmHWM")
	t.Logf("%s: at most %d KiB", doing, peak)
	if peak > below {
		t.Errorf("%s took %d KiB of memory, want at most %d", doing, peak, below)
	}
}

const mebibyte = 1 << 20

// Twenty-four responses of 30 MB, whose length is known, are recorded at once, and then replayed at once.
func TestBoundedMemoryOfLargeResponses(t *testing.T) {
	const responses, size = 24, 30_000_000
	g, body := newGate(t), content(1, size)
	up := newUpstream(t, func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Length", itoa(size))
		_, _ = w.Write(body[:100_000])
		g.pass()
		_, _ = w.Write(body[100_000:])
	})
	p := startPlain(t, setup{store: redisVia(startProcess(t).addr(), patience), upstream: up.url, routes: resumable})
	client, want := bothClients(t)["HTTP/1.1"], sha256.Sum256(body)
	client.Timeout = 0 // on a busy machine 1.4 GB take their time
	var keys [responses]string
	for i := range keys {
		keys[i] = newKey()
	}
	for _, doing := range []string{"24 responses of 30 MB", "24 replays of 30 MB"} {
		var all sync.WaitGroup
		for _, k := range keys {
			all.Go(func() {
				req, _ := http.NewRequestWithContext(context.Background(), "POST", "http://"+p.addr+"/pay", strings.NewReader("x"))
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
				g.arrived(t)
			}
			g.open()
		}
		all.Wait()
		up.saw(t, responses)
		p.stays(t, 100*mebibyte/1024, doing)
	}
}

// Two hundred clients that announce a mebibyte each and take their time.
func TestBoundedMemoryOfSlowUploads(t *testing.T) {
	const clients, size = 200, mebibyte
	up := newUpstream(t, created)
	p := startPlain(t, setup{store: memory(), upstream: up.url, server: "body_timeout: 10m", routes: payments})
	conns := make([]*client, clients)
	for i := range conns {
		conns[i] = p.open(t, request{key: newKey(), unframed: true, header: []string{"Content-Length: " + itoa(size)}})
	}
	part := make([]byte, 20_000)
	for range 5 {
		for _, c := range conns {
			if _, err := c.Write(part); err != nil {
				t.Fatal(err)
			}
		}
	}
	eventually(t, "holding what was sent", func() bool { return p.metric(t, "idemproxy_buffered_bytes") >= clients*5*20_000 })
	p.send(t, request{key: newKey(), body: "x"}).fresh(t, 201)
	up.saw(t, 1)
	p.stays(t, 100*mebibyte/1024, "200 slow uploads")
}

// A thousand connections that send a head and never end it, a thousand idle ones, and a
// thousand idle ones of HTTP/2 leave another client alone.
func TestBoundedMemoryOfConnections(t *testing.T) {
	up := newUpstream(t, created)
	p := startPlain(t, setup{store: memory(), upstream: up.url, server: "read_header_timeout: 5m", routes: payments})
	const each = 1000
	before := p.memory(t, "VmRSS")
	for _, kind := range []struct {
		name, begin string
		responds    bool
		most        int // KiB a connection
	}{
		{"slow-loris", "POST /pay HTTP/1.1\r\nHost: service.example\r\nX-Slow: ", false, 40},
		{"idle", "GET /x HTTP/1.1\r\nHost: service.example\r\n\r\n", true, 40},
		{"idle HTTP/2", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00", true, 100},
	} {
		var conns []*client
		for range each {
			c := p.dial(t)
			c.send(t, kind.begin)
			conns = append(conns, c)
		}
		if kind.responds {
			for _, c := range conns {
				if _, err := c.Read(make([]byte, 1)); err != nil {
					t.Fatalf("%s: %v", kind.name, err)
				}
			}
		}
		p.twice(t, request{key: newKey(), body: "x"}, 201)
		after := p.memory(t, "VmRSS")
		if after-before > each*kind.most {
			t.Errorf("%s: %d KiB for %d connections, want at most %d each", kind.name, after-before, each, kind.most)
		}
		before = after
	}
}
