package streams

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// These tests inject failures in the middle of large responses. A follower is a retry that receives
// a stream while it is still being recorded.

const (
	stream   = "text/event-stream"
	download = "application/zip"

	size      = 1_500_000
	lastBytes = 1000

	resumableRoutes = `
  - {name: hold, path: /hold, in_flight: wait, in_flight_wait: 60s, max_response_body: 64MiB, lease: 8s}
  - {name: release, path: /release, in_flight: wait, in_flight_wait: 60s, max_response_body: 64MiB, lease: 8s, on_unknown_outcome: release}`
)

// twoHalves returns a handler that sends a large response in two halves. Between the halves, the
// nth execution waits for the nth gate, if there is one.
//
// The request body is the Content-Type to respond with. The type may be preceded by "broken ",
// "nearly ", or both, in that order. The prefix "broken " makes the handler abort the response
// after the gate opens. The prefix "nearly " makes it hold back only the final lastBytes bytes
// instead of the second half.
func twoHalves(size int, gates ...*harness.Gate) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		contentType, breaks := strings.CutPrefix(string(r.Body), "broken ")
		half := size / 2
		if rest, nearly := strings.CutPrefix(contentType, "nearly "); nearly {
			contentType, half = rest, size-lastBytes
		}
		w.Header().Set("Content-Type", contentType)
		if contentType == download {
			w.Header().Set("Content-Length", strconv.Itoa(size))
		}
		body := harness.RandomBody(r.Seq, size)
		_, _ = w.Write(body[:half])
		_ = http.NewResponseController(w).Flush()
		if r.Seq <= len(gates) {
			gates[r.Seq-1].Wait()
			if breaks {
				panic(http.ErrAbortHandler)
			}
		}
		_, _ = w.Write(body[half:])
	}
}

// beginResponse sends req and waits until the response body starts to arrive. The caller can still
// read the body from its beginning.
func beginResponse(t *testing.T, p *harness.Proxy, client *http.Client, req harness.Request) *http.Response {
	t.Helper()
	res := p.Post(t.Context(), t, client, req)
	var b [1000]byte
	if _, err := io.ReadFull(res.Body, b[:]); err != nil || res.StatusCode != http.StatusOK {
		t.Fatalf("got status %d and error %v, want 200 and the start of the body", res.StatusCode, err)
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(b[:]), res.Body), res.Body}
	return res
}

// wantTruncated checks that reading the body of res yields only a prefix of the expected bytes,
// followed by an error.
func wantTruncated(t *testing.T, res *http.Response, whole []byte) {
	t.Helper()
	if got, err := io.ReadAll(res.Body); err == nil || !bytes.HasPrefix(whole, got) {
		t.Errorf("got %d bytes and error %v, want a prefix of the body and an error", len(got), err)
	}
}

// TestTruncatedResponseNeverLooksComplete aborts the upstream's response or kills the instance that
// is recording it. Every client must get a read error. Depending on the rule, a retry is either
// rejected or executed again. It never gets bytes from the first response.
func TestTruncatedResponseNeverLooksComplete(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		for _, killed := range []bool{false, true} {
			if killed && s.Kind == "memory" {
				continue
			}
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, twoHalves(size, g, g, g, g))
			cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: resumableRoutes}
			a := harness.Start(t, cfg)
			b := a
			if s.Shared {
				b = harness.Start(t, cfg)
			}
			breaks := "broken "
			if killed {
				breaks = ""
			}
			var reqs [4]harness.Request
			var all [][]*http.Response // by execution
			for _, client := range harness.HTTPClients(t) {
				for _, target := range []string{"/hold", "/release"} {
					n := len(all)
					contentType := []string{stream, download, download, stream}[n]
					reqs[n] = harness.Request{Target: target, Key: harness.NewKey(), Body: breaks + contentType}
					all = append(all, []*http.Response{beginResponse(t, a, client, reqs[n])})
					if contentType == stream {
						all[n] = append(all[n], beginResponse(t, b, client, reqs[n]))
					}
				}
			}
			if killed {
				a.Kill()
				if a == b {
					a.Relaunch()
				}
			} else {
				g.Open()
			}
			for i, responses := range all {
				for _, res := range responses {
					wantTruncated(t, res, harness.RandomBody(i+1, size))
				}
			}
			for i, req := range reqs {
				if retry := b.SendUntilFinal(t, req); i%2 == 0 {
					retry.WantRejected(t, 409, "outcome_unknown")
				} else if !bytes.Equal(retry.Body, harness.RandomBody(5+i/2, size)) {
					t.Errorf("retry: body (%d bytes) differs from the second execution's response", len(retry.Body))
				}
			}
			up.WantExecutions(t, 6)
		}
	})
}

// TestStoreFailsMidResponse makes the store fail while a response is being recorded. The client
// must receive the whole response, with at most one pause. If the store recovers before the proxy
// abandons the recording, a retry gets a replay. Otherwise, the retry gets a rejection that
// explains why the response was not stored.
func TestStoreFailsMidResponse(t *testing.T) {
	const size, shortTimeout = 2_500_000, 5 * time.Second
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		for _, fault := range []struct {
			name, body    string
			timeout       time.Duration // store.timeout
			stop, restore func()
			// call stop and restore after the client has read this many bytes
			stopAt, restoreAt int
			replays           bool // whether a retry gets a replay rather than a rejection
		}{
			{"recovers in time", download, harness.Timeout, srv.Pause, srv.Resume, size / 2, size/2 + 100_000, true},
			{"hangs at the end", "nearly " + download, shortTimeout, srv.Pause, srv.Resume, size - lastBytes, size, true},
			{"hangs", stream, shortTimeout, srv.Pause, srv.Resume, size / 2, size, false},
			{"is killed", stream, shortTimeout, srv.Kill, func() { srv.Restart() }, size / 2, size, false},
		} {
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, twoHalves(size, g))
			p := harness.Start(t, harness.Config{Store: s.Via(srv.Addr(), fault.timeout), UpstreamURL: up.URL, Routes: harness.ResumableRoute})
			req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: fault.body}
			res := beginResponse(t, p, harness.HTTPClients(t)["HTTP/1.1"], req)
			got := make([]byte, size)
			read := func(from, to int) {
				t.Helper()
				if _, err := io.ReadFull(res.Body, got[from:to]); err != nil {
					t.Errorf("store %s: reading the body: %v", fault.name, err)
				}
			}
			read(0, fault.stopAt)
			g.AwaitArrival(t)
			fault.stop()
			start := time.Now()
			g.Open()
			read(fault.stopAt, fault.restoreAt)
			if elapsed := time.Since(start); elapsed > 5*shortTimeout {
				t.Errorf("store %s: reading took %v, want at most %v", fault.name, elapsed, 5*shortTimeout)
			}
			fault.restore()
			read(fault.restoreAt, size)
			if !bytes.Equal(got, harness.RandomBody(1, size)) {
				t.Errorf("store %s: body differs from the upstream's", fault.name)
			}
			p.AwaitMetrics(t, map[string]float64{`unrecorded_responses{route="payments"}`: 0})
			if retry := p.SendUntilFinal(t, req); !fault.replays {
				wantRejectedFor(t, retry, "store write timed out")
			} else if !bytes.Equal(retry.Body, got) {
				t.Errorf("store %s: retry's body (%d bytes) differs from the original", fault.name, len(retry.Body))
			}
			up.WantExecutions(t, 1)
		}
	})
}

func wantRejectedFor(t *testing.T, r *harness.Response, reason string) {
	t.Helper()
	if p := r.WantRejected(t, 409, "response_not_stored"); !strings.Contains(p.Detail, reason) {
		t.Errorf("detail = %q, want it to contain %q", p.Detail, reason)
	}
}

// TestResponseExceedsStoreCapacity verifies that a response too large for the store is still
// delivered, and that its space in the store is freed afterward.
func TestResponseExceedsStoreCapacity(t *testing.T) {
	t.Parallel()
	const size = 3_000_000
	for name, s := range map[string]harness.Store{
		"memory":            {YAML: "type: memory, timeout: 30s, memory: {max_bytes: 2MiB}"},
		"memory, last part": {YAML: "type: memory, timeout: 30s, memory: {max_bytes: 2980000}"},
		"file":              {YAML: fmt.Sprintf("type: file, timeout: 30s, file: {path: %q, max_size: 2MiB}", harness.StorePathPlaceholder)},
		"redis":             {Kind: "redis"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if s.Kind == "redis" {
				srv := testenv.StartRedis(t, "--maxmemory-policy", "noeviction")
				s = harness.RedisStoreAt(srv.Addr(), harness.Timeout)
				srv.Do("config", "set", "maxmemory", "4mb")
			}
			up := harness.NewUpstream(t, twoHalves(size))
			p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.ResumableRoute})
			req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: stream}
			if got := readFullResponse(t, p, harness.HTTPClients(t)["h2c"], req); !bytes.Equal(got, harness.RandomBody(1, size)) {
				t.Errorf("body (%d bytes) differs from the upstream's", len(got))
			}
			wantRejectedFor(t, p.SendUntilFinal(t, req), "store full")
			up.WantExecutions(t, 1)
			up.SetHandler(harness.Created)
			harness.Eventually(t, "the store accepts new keys", func() bool { return p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).Status == 201 })
		})
	}
}

// TestShutdownDuringLargeResponse verifies that a graceful shutdown waits for responses that the
// instance is recording or serving to followers. A response that outlasts shutdown_grace is aborted
// for all clients, including followers on other instances.
func TestShutdownDuringLargeResponse(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for _, inTime := range []bool{true, false} {
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, twoHalves(size, g))
			cfg := harness.Config{Store: s, UpstreamURL: up.URL, Server: "shutdown_grace: 1m", Routes: resumableRoutes}
			if !inTime {
				cfg.Server = "shutdown_grace: 300ms"
			}
			a, b, other := harness.Start(t, cfg), harness.Start(t, cfg), harness.Start(t, cfg)
			req := harness.Request{Target: "/hold", Key: harness.NewKey(), Body: stream}
			client := harness.HTTPClients(t)["HTTP/1.1"]
			all := []*http.Response{beginResponse(t, a, client, req), beginResponse(t, b, client, req), beginResponse(t, other, client, req)}
			a.Terminate()
			b.Terminate()
			if !inTime {
				for _, res := range all {
					wantTruncated(t, res, harness.RandomBody(1, size))
				}
				a.AwaitExit()
				b.AwaitExit()
				other.SendUntilFinal(t, req).WantRejected(t, 409, "outcome_unknown")
				up.WantExecutions(t, 1)
				continue
			}
			a.AwaitListenerClosed(t)
			g.Open()
			all = append(all, other.Post(t.Context(), t, client, req))
			for _, res := range all {
				if got, err := io.ReadAll(res.Body); err != nil || !bytes.Equal(got, harness.RandomBody(1, size)) {
					t.Errorf("got %d bytes and error %v, want the complete body", len(got), err)
				}
			}
			a.AwaitExit()
			b.AwaitExit()
			up.WantExecutions(t, 1)
		}
	})
}

// TestLargeResponsesWithFlakyStoreConnection repeatedly cuts the store connections while a large
// response is being recorded and served to followers. One client also disconnects. The request must
// execute once, and any response that ends without an error must be complete.
func TestLargeResponsesWithFlakyStoreConnection(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, twoHalves(size))
		shim, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.ResumableRoute})
		client := harness.HTTPClients(t)["h2c"]
		for n := 1; n <= 4; n++ {
			req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: []string{stream, download}[n%2]}
			var all sync.WaitGroup
			for c := range 3 {
				time.AfterFunc(time.Duration(20*n+13*c)*time.Millisecond, shim.Cut)
				all.Go(func() {
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					if c == 0 {
						time.AfterFunc(time.Duration(20*n)*time.Millisecond, cancel)
					}
					r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.Addr+"/pay", strings.NewReader(req.Body))
					r.Header.Set("Idempotency-Key", req.Key)
					res, err := client.Do(r)
					if err != nil {
						return
					}
					defer res.Body.Close()
					if got, err := io.ReadAll(res.Body); err == nil && res.StatusCode == 200 && !bytes.Equal(got, harness.RandomBody(n, size)) {
						t.Errorf("body (%d bytes) ended without an error, but differs from the upstream's", len(got))
					}
				})
			}
			all.Wait()
			if retry := direct.SendUntilFinal(t, req); retry.Status != 200 {
				wantRejectedFor(t, retry, "store write timed out")
			} else if !bytes.Equal(retry.Body, harness.RandomBody(n, size)) {
				t.Errorf("retry: body (%d bytes) differs from the upstream's", len(retry.Body))
			}
			up.WantExecutions(t, n)
		}
	})
}

// TestFollowerLosesStore cuts off a follower's instance from the store. The relay between them
// still accepts connections but then closes them. The resulting EOF must not be mistaken for the
// end of the response.
func TestFollowerLosesStore(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		const size = 3_000_000
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, twoHalves(size, g))
		shim, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.ResumableRoute})
		client, req := harness.HTTPClients(t)["HTTP/1.1"], harness.Request{Target: "/pay", Key: harness.NewKey(), Body: stream}
		first, follower := beginResponse(t, direct, client, req), beginResponse(t, p, client, req)
		shim.Redirect("127.0.0.1:1")
		shim.Cut()
		wantTruncated(t, follower, harness.RandomBody(1, size))
		g.Open()
		if got, err := io.ReadAll(first.Body); err != nil || !bytes.Equal(got, harness.RandomBody(1, size)) {
			t.Errorf("first client: got %d bytes and error %v, want the complete body", len(got), err)
		}
		up.WantExecutions(t, 1)
	})
}
