package abuse

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

func TestUnreadReplays(t *testing.T) {
	for _, size := range []int{900_000, 30_000_000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			scenario{
				Description: fmt.Sprintf("500 clients request the replay of a %g MB response and read nothing", float64(size)/1e6),
				Config:      redisConfig(t, "  - {name: export, path: /export, max_response_body: 64MiB}"), Upstream: respondChunked(size, new(atomic.Int64)),
				MayReject: true, // replays count as running requests until the store has answered
			}.run(t, func(p *harness.Proxy) {
				req := harness.Request{Target: "/export", Key: harness.NewKey()}
				p.SendAndReplay(t, req, http.StatusOK)
				for range 500 {
					dialAttacker(t, p, string(req.Bytes()))
				}
				awaitPlateau(t, p)
			})
		})
	}
}

var compressibleBody = bytes.Repeat([]byte("compressible "), 75_000)

// Each replay makes its own copy of the record, even if it is then rejected.
func TestUnreadCopiedReplays(t *testing.T) {
	stores := map[string]func(*testing.T) harness.Store{
		"memory":   func(*testing.T) harness.Store { return harness.MemoryStore() },
		"file":     func(*testing.T) harness.Store { return harness.FileStore() },
		"redis":    func(t *testing.T) harness.Store { return redisConfig(t, "").Store },
		"postgres": harness.PostgresStore,
	}
	random := harness.RandomBody(1, len(compressibleBody))
	// compresses to just under the limit of 64 KiB
	partly := slices.Concat(random[:60_000], compressibleBody[60_000:])
	for _, c := range []struct {
		store, response string
		body            []byte
		encrypted       bool
		peakPercent     int
	}{
		{store: "memory", response: "a compressible 1 MB", body: compressibleBody},
		{store: "memory", response: "a compressible 60 kB", body: compressibleBody[:60_000]},
		{store: "memory", response: "a partly compressible 1 MB", body: partly},
		{store: "memory", response: "an encrypted 1 MB", body: random, encrypted: true},
		{store: "file", response: "an incompressible 1 MB", body: random},
		{store: "file", response: "an encrypted 1 MB", body: random, encrypted: true},
		{store: "redis", response: "an encrypted 1 MB", body: random, encrypted: true},
		// The peak is higher, because the proxy reads up to 128 Redis replies in a batch without
		// checking its memory.
		{store: "redis", response: "a partly compressible 1 MB", body: partly, peakPercent: 98},
		{store: "postgres", response: "an encrypted 1 MB", body: random, encrypted: true},
		{store: "postgres", response: "a partly compressible 1 MB", body: partly},
	} {
		t.Run(c.store+"/"+c.response, func(t *testing.T) {
			config := harness.Config{Store: stores[c.store](t), Routes: writesRoute}
			if c.encrypted {
				config.Store.YAML += fmt.Sprintf(", encryption: {keys: [{id: a, key: %s}]}", strings.Repeat("ab", 32))
			}
			scenario{
				Description: fmt.Sprintf("1,000 clients request the replay of %s response in %#q and read nothing", c.response, c.store),
				Config:      config, Upstream: func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(c.body) },
				MayReject: true, PeakPercent: c.peakPercent,
			}.run(t, func(p *harness.Proxy) {
				req := harness.Request{Target: "/export", Key: harness.NewKey()}
				p.SendAndReplay(t, req, http.StatusOK)
				for range 1000 {
					dialAttacker(t, p, string(req.Bytes()))
				}
				awaitPlateau(t, p)
			})
		})
	}
}

// A nearly full memory store leaves little free memory, so the garbage collector runs constantly
// during the flood.
func TestReplayFloodBesideFullStore(t *testing.T) {
	scenario{
		Description: "200 clients request the replay of a compressible 1 MB response 15 times each, beside 27 MB in the memory store",
		Config:      harness.Config{Routes: writesRoute},
		Upstream: func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/export" {
				_, _ = w.Write(compressibleBody)
			} else {
				capacityUpstream(w, r)
			}
		},
		MayReject: true,
	}.run(t, func(p *harness.Proxy) {
		if statuses := postKeys(t, "http://"+p.Addr+"/large", "", 1, 30, 0); statuses[http.StatusOK] != 30 {
			t.Fatalf("filling the store: got statuses %v, want 30 times 200", statuses)
		}
		req := harness.Request{Target: "/export", Key: harness.NewKey()}
		p.SendAndReplay(t, req, http.StatusOK)
		const statusLine = "HTTP/1.1 200"
		var replays atomic.Int64
		var clients sync.WaitGroup
		for range 200 {
			clients.Go(func() {
				for range 15 {
					conn, err := net.DialTimeout("tcp", p.Addr, harness.Timeout)
					if err != nil {
						t.Error(err)
						return
					}
					_ = conn.SetDeadline(time.Now().Add(harness.Timeout))
					_, _ = conn.Write(req.Bytes())
					if got, _ := io.ReadAll(io.LimitReader(conn, int64(len(statusLine)))); string(got) == statusLine {
						replays.Add(1)
					}
					conn.Close()
				}
			})
		}
		clients.Wait()
		if replays.Load() == 0 {
			t.Error("no request of the flood got a replay")
		}
	})
}
