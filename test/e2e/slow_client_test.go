package e2e

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

const (
	// stalledSize is more than socket buffers and HTTP/2 windows can absorb.
	stalledSize = 10 * mebibyte
	largeRoute  = `  - {name: payments, path: /pay, max_response_body: 64MiB}`
)

// expectBody reads res to its end and compares the body with want.
func expectBody(t *testing.T, res *http.Response, want []byte) {
	t.Helper()
	if got, err := io.ReadAll(res.Body); err != nil || !bytes.Equal(got, want) {
		t.Errorf("body differs: got %d bytes and error %v, want %d bytes", len(got), err, len(want))
	}
}

func TestStalledClientDoesNotStallRecording(t *testing.T) {
	t.Run("alone", testStalledClient) // CPU-heavy, so only its subtests run in parallel
}

func testStalledClient(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		for _, c := range []struct{ protocol, kind, routes string }{
			{"HTTP/1.1", download, largeRoute},
			{"h2c", stream, resumable},
		} {
			up := newUpstream(t, long(c.kind, stalledSize))
			p := start(t, setup{store: s, upstream: up.url, server: "send_timeout: 10m", routes: c.routes})
			req, want := request{target: "/pay", key: newKey(), body: "x"}, content(1, stalledSize)
			stalled := p.begun(t, bothClients(t)[c.protocol], req)
			if retry := p.settled(t, req); !bytes.Equal(retry.body, want) {
				t.Fatalf("%s: the retry got status %d and %d bytes", c.protocol, retry.status, len(retry.body))
			}
			p.counted(t, map[string]float64{`in_flight{route="payments"}`: 1})
			if held := p.metric(t, "idemproxy_buffered_bytes"); held == 0 || held > 2*mebibyte {
				t.Errorf("%s: %v bytes are reserved for the stalled client", c.protocol, held)
			}
			expectBody(t, stalled, want)
			p.counted(t, map[string]float64{"buffered_bytes": 0})
			up.saw(t, 1)
		}
	})
}

func TestSlowClientSurvivesAbandonedRecording(t *testing.T) {
	const size = 40*240<<10 + 200_000 // 40 full parts and a final one
	for name, c := range map[string]struct {
		storeBytes   int
		limit, cause string
	}{
		"too large":                    {size, "8MiB", "too large"},
		"store full":                   {8 * mebibyte, "64MiB", "no room in the store"},
		"store full at the final part": {size - 100_000, "64MiB", "no room in the store"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := newUpstream(t, long(stream, size))
			p := start(t, setup{
				store:    storage{yaml: "type: memory, timeout: 30s, memory: {max_bytes: " + itoa(c.storeBytes) + "}"},
				upstream: up.url, server: "send_timeout: 10m",
				routes: "  - {name: payments, path: /pay, max_response_body: " + c.limit + "}",
			})
			req := request{target: "/pay", key: newKey(), body: "x"}
			stalled := p.begun(t, bothClients(t)["HTTP/1.1"], req)
			p.settled(t, req).refusedFor(t, c.cause)
			expectBody(t, stalled, content(1, size))
			p.counted(t, map[string]float64{"buffered_bytes": 0})
			up.saw(t, 1)

			up.responds(long(download, 3*mebibyte))
			eventually(t, "the abandoned parts are removed", func() bool {
				next := request{key: newKey(), body: "x"}
				p.send(t, next)
				return p.send(t, next).get(replayHeader) == "true"
			})
		})
	}
}

func TestSlowClientSurvivesStoreOutage(t *testing.T) {
	t.Run("alone", testSlowClientInOutage) // CPU-heavy, so only its subtests run in parallel
}

func testSlowClientInOutage(t *testing.T) {
	eachServer(t, func(t *testing.T, s storage, srv server) {
		g := newGate(t)
		up := newUpstream(t, halves(2*stalledSize, g))
		p := start(t, setup{store: s.via(srv.addr(), 5*time.Second), upstream: up.url, server: "send_timeout: 10m", routes: largeRoute})
		req := request{target: "/pay", key: newKey(), body: stream}
		stalled := p.begun(t, bothClients(t)["HTTP/1.1"], req)
		g.arrived(t)
		srv.pause()
		g.open()
		done := make(chan struct{})
		go func() {
			defer close(done)
			expectBody(t, stalled, content(1, 2*stalledSize))
		}()
		p.grew(t, `unrecorded{route="payments"}`, 1)
		p.grew(t, `store_failures_total{op="look"}`, 1)
		srv.resume()
		<-done
		p.settled(t, req).refusedFor(t, "the store did not take it in time")
		up.saw(t, 1)
	})
}

// The upstream sends each event only after the client has received the previous one.
func TestClientThatKeepsUpCausesNoStoreReads(t *testing.T) {
	t.Parallel()
	const count, size = 15, 100_000
	acks := make(chan struct{}, count)
	defer close(acks)
	up, p := startBoth(t, memory(), func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Content-Type", stream)
		for i := range count {
			_, _ = w.Write(content(i, size))
			_ = http.NewResponseController(w).Flush()
			<-acks
		}
	}, resumable)
	const reads = `idemproxy_store_duration_seconds_count{op="look"}`
	client, event := bothClients(t)["HTTP/1.1"], make([]byte, size)
	var req request
	eventually(t, "a delivery without store reads", func() bool { // polling the audit log counts as a read too
		before := p.metric(t, reads)
		req = request{key: newKey(), body: newKey()}
		res := p.ask(t.Context(), t, client, req.key, req.body)
		for i := range count {
			if _, err := io.ReadFull(res.Body, event); err != nil || !bytes.Equal(event, content(i, size)) {
				t.Fatalf("event %d differs: %v", i, err)
			}
			acks <- struct{}{}
		}
		expectBody(t, res, nil)
		return p.metric(t, reads) == before
	})
	before := p.metric(t, reads)
	if p.send(t, req); p.metric(t, reads) == before {
		t.Error("the metric doesn't count the reads of a replay")
	}
	up.executed(t, req.body, 1)
}

func TestSlowReplayDoesNotCountAsExecution(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, text(201, strings.Repeat("x", 16<<20)))
	p := start(t, setup{store: memory(), upstream: up.url, routes: limited(payments, "max_concurrent: 1"), defaults: "max_response_body: 32MiB"})
	req := request{key: newKey()}
	p.send(t, req).fresh(t, 201)
	p.awaitInFlight(t, 0)
	if _, err := p.open(t, req).wire.head(req); err != nil {
		t.Fatal(err)
	}
	up.responds(created)
	p.send(t, request{key: newKey()}).fresh(t, 201)
	up.saw(t, 2)
}
