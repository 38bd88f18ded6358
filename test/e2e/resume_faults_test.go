package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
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
func halves(size int, gates ...*gate) handler {
	return func(w http.ResponseWriter, r *received) {
		kind, breaks := strings.CutPrefix(string(r.body), "broken ")
		half := size / 2
		if rest, nearly := strings.CutPrefix(kind, "nearly "); nearly {
			kind, half = rest, size-lastBytes
		}
		w.Header().Set("Content-Type", kind)
		if kind == download {
			w.Header().Set("Content-Length", itoa(size))
		}
		body := content(r.n, size)
		_, _ = w.Write(body[:half])
		_ = http.NewResponseController(w).Flush()
		if r.n <= len(gates) {
			gates[r.n-1].pass()
			if breaks {
				panic(http.ErrAbortHandler)
			}
		}
		_, _ = w.Write(body[half:])
	}
}

// begun is a response whose client has seen its first bytes.
func (p *proxy) begun(t *testing.T, client *http.Client, req request) *http.Response {
	t.Helper()
	res := p.askAt(t.Context(), t, client, req)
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
	eachStore(t, func(t *testing.T, s storage) {
		for _, killed := range []bool{false, true} {
			if killed && s.kind == "memory" {
				continue
			}
			g := newGate(t)
			up := newUpstream(t, halves(size, g, g, g, g))
			cfg := setup{store: s, upstream: up.url, routes: resumableBoth}
			a := start(t, cfg)
			b := a
			if s.shared {
				b = start(t, cfg)
			}
			breaks := "broken "
			if killed {
				breaks = ""
			}
			var reqs [4]request
			var all []*http.Response
			for _, client := range bothClients(t) {
				for _, target := range []string{"/hold", "/release"} {
					n := len(all) / 2
					reqs[n] = request{target: target, key: newKey(), body: breaks + []string{stream, download, download, stream}[n]}
					all = append(all, a.begun(t, client, reqs[n]), b.begun(t, client, reqs[n]))
				}
			}
			if killed {
				a.kill()
				if a == b {
					a.again()
				}
			} else {
				g.open()
			}
			for i, res := range all {
				brokenOff(t, res, content(i/2+1, size))
			}
			for i, req := range reqs {
				if again := b.settled(t, req); i%2 == 0 {
					again.refused(t, 409, "outcome_unknown")
				} else if !bytes.Equal(again.body, content(5+i/2, size)) {
					t.Errorf("the second execution gave %d other bytes", len(again.body))
				}
			}
			up.saw(t, 6)
		}
	})
}

// The store stops in the middle of a response: its client gets all of it, after one pause at most. So does a
// retry if the store is back in time. Otherwise it learns why there is no response.
func TestTheStoreStopsInTheMiddleOfAResponse(t *testing.T) {
	const size, brief = 2_500_000, 5 * time.Second
	eachServer(t, func(t *testing.T, s storage, srv server) {
		for _, fault := range []struct {
			what, body     string
			timeout        time.Duration // of the store
			stop, back     func()
			stopAt, backAt int  // bytes that the client has
			replays        bool // or the retry learns why not
		}{
			{"is back in time", download, patience, srv.pause, srv.resume, size / 2, size/2 + 100_000, true},
			{"hangs at the end", "nearly " + download, brief, srv.pause, srv.resume, size - lastBytes, size, true},
			{"hangs", stream, brief, srv.pause, srv.resume, size / 2, size, false},
			{"is killed", stream, brief, srv.kill, func() { srv.start() }, size / 2, size, false},
		} {
			g := newGate(t)
			up := newUpstream(t, halves(size, g))
			p := start(t, setup{store: s.via(srv.addr(), fault.timeout), upstream: up.url, routes: resumable})
			req := request{target: "/pay", key: newKey(), body: fault.body}
			res := p.begun(t, bothClients(t)["HTTP/1.1"], req)
			got := make([]byte, size)
			read := func(from, to int) {
				t.Helper()
				if _, err := io.ReadFull(res.Body, got[from:to]); err != nil {
					t.Errorf("the store %s: %v", fault.what, err)
				}
			}
			read(0, fault.stopAt)
			g.arrived(t)
			fault.stop()
			began := time.Now()
			g.open()
			read(fault.stopAt, fault.backAt)
			if took := time.Since(began); took > 5*brief {
				t.Errorf("the store %s: the client got the rest after %v", fault.what, took)
			}
			fault.back()
			read(fault.backAt, size)
			if !bytes.Equal(got, content(1, size)) {
				t.Errorf("the store %s: the client got other bytes", fault.what)
			}
			p.counted(t, map[string]float64{`unrecorded{route="payments"}`: 0})
			if again := p.settled(t, req); !fault.replays {
				again.refusedFor(t, "the store did not take it in time")
			} else if !bytes.Equal(again.body, got) {
				t.Errorf("the store %s: the retry got %d other bytes", fault.what, len(again.body))
			}
			up.saw(t, 1)
		}
	})
}

func (r *response) refusedFor(t *testing.T, why string) {
	t.Helper()
	if p := r.refused(t, 409, "response_not_stored"); !strings.Contains(p.Detail, why) {
		t.Errorf("the retry got %q, want %q", p.Detail, why)
	}
}

// A response that fills the store passes to its client, and then leaves room for others.
func TestAResponseFillsTheStore(t *testing.T) {
	t.Parallel()
	const size = 3_000_000
	for name, s := range map[string]storage{
		"memory":            {yaml: "type: memory, timeout: 30s, memory: {max_bytes: 2MiB}"},
		"memory, last part": {yaml: "type: memory, timeout: 30s, memory: {max_bytes: 2980000}"},
		"file":              {yaml: fmt.Sprintf("type: file, timeout: 30s, file: {path: %q, max_size: 2MiB}", ownFile)},
		"redis":             {kind: "redis"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if s.kind == "redis" {
				srv := startProcess(t, "--maxmemory-policy", "noeviction")
				s = redisVia(srv.addr(), patience)
				srv.do("config", "set", "maxmemory", "4mb")
			}
			up := newUpstream(t, halves(size))
			p := start(t, setup{store: s, upstream: up.url, routes: resumable})
			req := request{target: "/pay", key: newKey(), body: stream}
			if got := p.whole(t, bothClients(t)["h2c"], req); !bytes.Equal(got, content(1, size)) {
				t.Errorf("the client got %d other bytes", len(got))
			}
			p.settled(t, req).refusedFor(t, "no room in the store")
			up.saw(t, 1)
			up.responds(created)
			eventually(t, "room again", func() bool { return p.send(t, request{key: newKey(), body: "x"}).status == 201 })
		})
	}
}

// A replica that is told to end lets a response end that it records, and those who follow one. What exceeds
// the grace is cut off, also for who follows it elsewhere.
func TestAStopInTheMiddleOfALargeResponse(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		for _, inTime := range []bool{true, false} {
			g := newGate(t)
			up := newUpstream(t, halves(size, g))
			cfg := setup{store: s, upstream: up.url, server: "shutdown_grace: 1m", routes: resumableBoth}
			if !inTime {
				cfg.server = "shutdown_grace: 300ms"
			}
			a, b, other := start(t, cfg), start(t, cfg), start(t, cfg)
			req := request{target: "/hold", key: newKey(), body: stream}
			client := bothClients(t)["HTTP/1.1"]
			all := []*http.Response{a.begun(t, client, req), b.begun(t, client, req), other.begun(t, client, req)}
			a.terminate()
			b.terminate()
			if !inTime {
				for _, res := range all {
					brokenOff(t, res, content(1, size))
				}
				a.ended()
				b.ended()
				other.settled(t, req).refused(t, 409, "outcome_unknown")
				up.saw(t, 1)
				continue
			}
			a.refusesConnections(t)
			g.open()
			all = append(all, other.askAt(t.Context(), t, client, req))
			for _, res := range all {
				if got, err := io.ReadAll(res.Body); err != nil || !bytes.Equal(got, content(1, size)) {
					t.Errorf("%d bytes, %v", len(got), err)
				}
			}
			a.ended()
			b.ended()
			up.saw(t, 1)
		}
	})
}

// The connections to the store are cut again and again while a large response is recorded and followed, and one
// client leaves. Whoever sees an end has seen all of the one execution.
func TestLargeResponsesOnABadLineToTheStore(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		up := newUpstream(t, halves(size))
		k, p, direct := throughShim(t, s, setup{upstream: up.url, routes: resumable})
		client := bothClients(t)["h2c"]
		for n := 1; n <= 4; n++ {
			req := request{target: "/pay", key: newKey(), body: []string{stream, download}[n%2]}
			var all sync.WaitGroup
			for c := range 3 {
				time.AfterFunc(time.Duration(20*n+13*c)*time.Millisecond, k.cut)
				all.Go(func() {
					ctx, leave := context.WithCancel(t.Context())
					defer leave()
					if c == 0 {
						time.AfterFunc(time.Duration(20*n)*time.Millisecond, leave)
					}
					r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.addr+"/pay", strings.NewReader(req.body))
					r.Header.Set("Idempotency-Key", req.key)
					res, err := client.Do(r)
					if err != nil {
						return
					}
					defer res.Body.Close()
					if got, err := io.ReadAll(res.Body); err == nil && res.StatusCode == 200 && !bytes.Equal(got, content(n, size)) {
						t.Errorf("%d bytes and an end", len(got))
					}
				})
			}
			all.Wait()
			if again := direct.settled(t, req); again.status != 200 {
				again.refusedFor(t, "the store did not take it in time")
			} else if !bytes.Equal(again.body, content(n, size)) {
				t.Errorf("the retry got %d other bytes", len(again.body))
			}
			up.saw(t, n)
		}
	})
}
