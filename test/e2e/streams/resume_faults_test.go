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
	"idemproxy/test/testenv"
)

// Large responses that others follow, and what fails in the middle of them.

const (
	stream   = "text/event-stream"
	download = "application/zip"

	size      = 1_500_000
	lastBytes = 1000

	resumableBoth = `
  - {name: hold, path: /hold, in_flight: wait, wait_timeout: 60s, max_response_body: 64MiB, lease: 8s}
  - {name: release, path: /release, in_flight: wait, wait_timeout: 60s, max_response_body: 64MiB, lease: 8s, on_unknown_outcome: release}`
)

// halves sends half of a large response, or nearly all, and stands before the gate of the execution. Then it
// sends the rest, or breaks off if the request says so.
func halves(size int, gates ...*harness.Gate) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		kind, breaks := strings.CutPrefix(string(r.Body), "broken ")
		half := size / 2
		if rest, nearly := strings.CutPrefix(kind, "nearly "); nearly {
			kind, half = rest, size-lastBytes
		}
		w.Header().Set("Content-Type", kind)
		if kind == download {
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

// beginResponse is a response whose client has seen its first bytes.
func beginResponse(t *testing.T, p *harness.Proxy, client *http.Client, req harness.Request) *http.Response {
	t.Helper()
	res := p.Post(t.Context(), t, client, req)
	var b [1000]byte
	if _, err := io.ReadFull(res.Body, b[:]); err != nil || res.StatusCode != http.StatusOK {
		t.Fatalf("%d, and no beginning: %v", res.StatusCode, err)
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(b[:]), res.Body), res.Body}
	return res
}

// brokenOff checks that a client saw a part of the execution's response, and no end.
func brokenOff(t *testing.T, res *http.Response, whole []byte) {
	t.Helper()
	if got, err := io.ReadAll(res.Body); err == nil || !bytes.HasPrefix(whole, got) {
		t.Errorf("%d bytes of a response that broke off, %v", len(got), err)
	}
}

// The service breaks off, or the replica is killed that records its response: nobody sees an end. The retry
// is refused, or executed again, by the rule; then it has nothing of the first response.
func TestNobodySeesTheEndOfABrokenResponse(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		for _, killed := range []bool{false, true} {
			if killed && s.Kind == "memory" {
				continue
			}
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, halves(size, g, g, g, g))
			cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: resumableBoth}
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
			var all []*http.Response
			for _, client := range harness.HTTPClients(t) {
				for _, target := range []string{"/hold", "/release"} {
					n := len(all) / 2
					reqs[n] = harness.Request{Target: target, Key: harness.NewKey(), Body: breaks + []string{stream, download, download, stream}[n]}
					all = append(all, beginResponse(t, a, client, reqs[n]), beginResponse(t, b, client, reqs[n]))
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
			for i, res := range all {
				brokenOff(t, res, harness.RandomBody(i/2+1, size))
			}
			for i, req := range reqs {
				if again := b.SendUntilFinal(t, req); i%2 == 0 {
					again.WantRejected(t, 409, "outcome_unknown")
				} else if !bytes.Equal(again.Body, harness.RandomBody(5+i/2, size)) {
					t.Errorf("the second execution gave %d other bytes", len(again.Body))
				}
			}
			up.WantExecutions(t, 6)
		}
	})
}

// The store stops in the middle of a response: its client gets all of it, after one pause at most. So does a
// retry if the store is back in time. Otherwise it learns why there is no response.
func TestTheStoreStopsInTheMiddleOfAResponse(t *testing.T) {
	const size, brief = 2_500_000, 5 * time.Second
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		for _, fault := range []struct {
			what, body     string
			timeout        time.Duration // of the store
			stop, back     func()
			stopAt, backAt int  // bytes that the client has
			replays        bool // or the retry learns why not
		}{
			{"is back in time", download, harness.Timeout, srv.Pause, srv.Resume, size / 2, size/2 + 100_000, true},
			{"hangs at the end", "nearly " + download, brief, srv.Pause, srv.Resume, size - lastBytes, size, true},
			{"hangs", stream, brief, srv.Pause, srv.Resume, size / 2, size, false},
			{"is killed", stream, brief, srv.Kill, func() { srv.Restart() }, size / 2, size, false},
		} {
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, halves(size, g))
			p := harness.Start(t, harness.Config{Store: s.Via(srv.Addr(), fault.timeout), UpstreamURL: up.URL, Routes: harness.ResumableRoute})
			req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: fault.body}
			res := beginResponse(t, p, harness.HTTPClients(t)["HTTP/1.1"], req)
			got := make([]byte, size)
			read := func(from, to int) {
				t.Helper()
				if _, err := io.ReadFull(res.Body, got[from:to]); err != nil {
					t.Errorf("the store %s: %v", fault.what, err)
				}
			}
			read(0, fault.stopAt)
			g.AwaitArrival(t)
			fault.stop()
			began := time.Now()
			g.Open()
			read(fault.stopAt, fault.backAt)
			if took := time.Since(began); took > 5*brief {
				t.Errorf("the store %s: the client got the rest after %v", fault.what, took)
			}
			fault.back()
			read(fault.backAt, size)
			if !bytes.Equal(got, harness.RandomBody(1, size)) {
				t.Errorf("the store %s: the client got other bytes", fault.what)
			}
			p.AwaitMetrics(t, map[string]float64{`unrecorded{route="payments"}`: 0})
			if again := p.SendUntilFinal(t, req); !fault.replays {
				wantRejectedFor(t, again, "the store did not take it in time")
			} else if !bytes.Equal(again.Body, got) {
				t.Errorf("the store %s: the retry got %d other bytes", fault.what, len(again.Body))
			}
			up.WantExecutions(t, 1)
		}
	})
}

func wantRejectedFor(t *testing.T, r *harness.Response, why string) {
	t.Helper()
	if p := r.WantRejected(t, 409, "response_not_stored"); !strings.Contains(p.Detail, why) {
		t.Errorf("the retry got %q, want %q", p.Detail, why)
	}
}

// A response that fills the store passes to its client, and then leaves room for others.
func TestAResponseFillsTheStore(t *testing.T) {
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
			up := harness.NewUpstream(t, halves(size))
			p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.ResumableRoute})
			req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: stream}
			if got := wantWhole(t, p, harness.HTTPClients(t)["h2c"], req); !bytes.Equal(got, harness.RandomBody(1, size)) {
				t.Errorf("the client got %d other bytes", len(got))
			}
			wantRejectedFor(t, p.SendUntilFinal(t, req), "no room in the store")
			up.WantExecutions(t, 1)
			up.SetHandler(harness.Created)
			harness.Eventually(t, "room again", func() bool { return p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}).Status == 201 })
		})
	}
}

// A replica that is told to end lets a response end that it records, and those who follow one. What exceeds
// the grace is cut off, also for who follows it elsewhere.
func TestAStopInTheMiddleOfALargeResponse(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for _, inTime := range []bool{true, false} {
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, halves(size, g))
			cfg := harness.Config{Store: s, UpstreamURL: up.URL, Server: "shutdown_grace: 1m", Routes: resumableBoth}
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
					brokenOff(t, res, harness.RandomBody(1, size))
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
					t.Errorf("%d bytes, %v", len(got), err)
				}
			}
			a.AwaitExit()
			b.AwaitExit()
			up.WantExecutions(t, 1)
		}
	})
}

// The connections to the store are cut again and again while a large response is recorded and followed, and one
// client leaves. Whoever sees an end has seen all of the one execution.
func TestLargeResponsesOnABadLineToTheStore(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, halves(size))
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.ResumableRoute})
		client := harness.HTTPClients(t)["h2c"]
		for n := 1; n <= 4; n++ {
			req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: []string{stream, download}[n%2]}
			var all sync.WaitGroup
			for c := range 3 {
				time.AfterFunc(time.Duration(20*n+13*c)*time.Millisecond, k.Cut)
				all.Go(func() {
					ctx, leave := context.WithCancel(t.Context())
					defer leave()
					if c == 0 {
						time.AfterFunc(time.Duration(20*n)*time.Millisecond, leave)
					}
					r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.Addr+"/pay", strings.NewReader(req.Body))
					r.Header.Set("Idempotency-Key", req.Key)
					res, err := client.Do(r)
					if err != nil {
						return
					}
					defer res.Body.Close()
					if got, err := io.ReadAll(res.Body); err == nil && res.StatusCode == 200 && !bytes.Equal(got, harness.RandomBody(n, size)) {
						t.Errorf("%d bytes and an end", len(got))
					}
				})
			}
			all.Wait()
			if again := direct.SendUntilFinal(t, req); again.Status != 200 {
				wantRejectedFor(t, again, "the store did not take it in time")
			} else if !bytes.Equal(again.Body, harness.RandomBody(n, size)) {
				t.Errorf("the retry got %d other bytes", len(again.Body))
			}
			up.WantExecutions(t, n)
		}
	})
}

// A replica loses its store while a client follows a response there, and something before the store still accepts
// connections and ends them. That is no end of the response.
func TestFaultAFollowerLosesItsStore(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		const size = 3_000_000
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, halves(size, g))
		k, p, direct := harness.StartWithShim(t, s, harness.Config{UpstreamURL: up.URL, Routes: harness.ResumableRoute})
		client, req := harness.HTTPClients(t)["HTTP/1.1"], harness.Request{Target: "/pay", Key: harness.NewKey(), Body: stream}
		first, follower := beginResponse(t, direct, client, req), beginResponse(t, p, client, req)
		k.Redirect("127.0.0.1:1")
		k.Cut()
		brokenOff(t, follower, harness.RandomBody(1, size))
		g.Open()
		if got, err := io.ReadAll(first.Body); err != nil || !bytes.Equal(got, harness.RandomBody(1, size)) {
			t.Errorf("the first client got %d bytes, %v", len(got), err)
		}
		up.WantExecutions(t, 1)
	})
}
