package streams

import (
	"bytes"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

const (
	// stalledSize is larger than the socket buffers and HTTP/2 flow-control windows can hold.
	stalledSize = 10 * harness.MiB
	largeRoute  = `  - {name: payments, path: /pay, max_response_body: 64MiB}`
)

// wantBody reads res to its end and compares the body with want.
func wantBody(t *testing.T, res *http.Response, want []byte) {
	t.Helper()
	if got, err := io.ReadAll(res.Body); err != nil || !bytes.Equal(got, want) {
		t.Errorf("body differs: got %d bytes and error %v, want %d bytes", len(got), err, len(want))
	}
}

// TestStalledClientDoesNotStallRecording is CPU-heavy, so it must not run in parallel with other
// tests.
func TestStalledClientDoesNotStallRecording(t *testing.T) {
	for _, c := range []struct{ protocol, contentType, routes string }{
		{"HTTP/1.1", download, largeRoute},
		{"h2c", stream, harness.ResumableRoute},
	} {
		up := harness.NewUpstream(t, randomResponse(c.contentType, stalledSize))
		p := harness.Start(t, harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Server: "send_timeout: 10m", Routes: c.routes})
		req, want := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: "x"}, harness.RandomBody(1, stalledSize)
		stalled := beginResponse(t, p, harness.HTTPClients(t)[c.protocol], req)
		if retry := p.SendUntilFinal(t, req); !bytes.Equal(retry.Body, want) {
			t.Fatalf("%s: retry got status %d and %d bytes, want the complete body", c.protocol, retry.Status, len(retry.Body))
		}
		p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: 1})
		if held := p.Metric(t, "idemproxy_buffered_bytes"); held == 0 || held > 2*harness.MiB {
			t.Errorf("%s: %v bytes are reserved for the stalled client, want between 1 byte and 2 MiB", c.protocol, held)
		}
		wantBody(t, stalled, want)
		p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
		up.WantExecutions(t, 1)
	}
}

func TestSlowClientSurvivesAbandonedRecording(t *testing.T) {
	// the store splits this into 40 full parts of 240 KiB and a shorter one
	const size = 40*240<<10 + 200_000
	for name, c := range map[string]struct {
		storeBytes   int
		limit, cause string
	}{
		"too large":                    {size, "8MiB", "too large"},
		"store full":                   {8 * harness.MiB, "64MiB", "store full"},
		"store full at the final part": {size - 100_000, "64MiB", "store full"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, randomResponse(stream, size))
			p := harness.Start(t, harness.Config{
				Store:       harness.Store{YAML: "type: memory, timeout: 30s, memory: {max_bytes: " + strconv.Itoa(c.storeBytes) + "}"},
				UpstreamURL: up.URL, Server: "send_timeout: 10m",
				Routes: "  - {name: payments, path: /pay, max_response_body: " + c.limit + "}",
			})
			req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: "x"}
			stalled := beginResponse(t, p, harness.HTTPClients(t)["HTTP/1.1"], req)
			wantRejectedFor(t, p.SendUntilFinal(t, req), c.cause)
			wantBody(t, stalled, harness.RandomBody(1, size))
			p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
			up.WantExecutions(t, 1)

			up.SetHandler(randomResponse(download, 3*harness.MiB))
			harness.Eventually(t, "the abandoned parts are removed", func() bool {
				next := harness.Request{Key: harness.NewKey(), Body: "x"}
				p.Send(t, next)
				return p.Send(t, next).Get(harness.ReplayHeader) == "true"
			})
		})
	}
}

func TestSlowClientSurvivesStoreOutage(t *testing.T) {
	// this test is CPU-heavy, so it must not run in parallel with other tests
	t.Run("alone", testSlowClientInOutage)
}

func testSlowClientInOutage(t *testing.T) {
	harness.ForEachServer(t, func(t *testing.T, s harness.Store, srv harness.StoreServer) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, twoHalves(2*stalledSize, g))
		p := harness.Start(t, harness.Config{Store: s.Via(srv.Addr(), 5*time.Second), UpstreamURL: up.URL, Server: "send_timeout: 10m", Routes: largeRoute})
		req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: stream}
		stalled := beginResponse(t, p, harness.HTTPClients(t)["HTTP/1.1"], req)
		g.AwaitArrival(t)
		srv.Pause()
		g.Open()
		done := make(chan struct{})
		go func() {
			defer close(done)
			wantBody(t, stalled, harness.RandomBody(1, 2*stalledSize))
		}()
		p.AwaitMetricAtLeast(t, `unrecorded_responses{route="payments"}`, 1)
		p.AwaitMetricAtLeast(t, `store_failures_total{op="get"}`, 1)
		srv.Resume()
		<-done
		wantRejectedFor(t, p.SendUntilFinal(t, req), "store write timed out")
		up.WantExecutions(t, 1)
	})
}

// partRead matches the Redis command that reads a response part: the part's ID, followed by a size
// limit. The store metrics can't identify these reads, because they also count periodic tasks.
var partRead = regexp.MustCompile(`\.[\w-]{22}\.\d+\r\n\$\d+\r\n\d+\r\n`)

// TestClientThatKeepsUpCausesNoStoreReads uses an upstream that sends each event only after the
// client has received the previous one.
func TestClientThatKeepsUpCausesNoStoreReads(t *testing.T) {
	t.Parallel()
	const count, size = 15, 100_000
	acks := make(chan struct{}, count)
	defer close(acks)
	var reads atomic.Int64
	s := harness.RedisStore(t)
	shim := testenv.NewShim(s.Addr)
	shim.OnRequest = func(request []byte) bool {
		if partRead.Match(request) {
			reads.Add(1)
		}
		return true
	}
	if err := shim.Listen(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shim.Close)
	up, p := harness.StartWithUpstream(t, s.Via(shim.Addr(), harness.Timeout), func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", stream)
		for i := range count {
			_, _ = w.Write(harness.RandomBody(i, size))
			_ = http.NewResponseController(w).Flush()
			<-acks
		}
	}, harness.ResumableRoute)
	client, event := harness.HTTPClients(t)["HTTP/1.1"], make([]byte, size)
	var req harness.Request
	// Retry, because the proxy rightly leaves behind a client that a busy machine stalls for a
	// second.
	harness.Eventually(t, "a delivery without store reads", func() bool {
		before := reads.Load()
		req = harness.Request{Key: harness.NewKey(), Body: harness.NewKey()}
		res := p.PostKey(t.Context(), t, client, req.Key, req.Body)
		for i := range count {
			if _, err := io.ReadFull(res.Body, event); err != nil || !bytes.Equal(event, harness.RandomBody(i, size)) {
				t.Fatalf("event %d differs: %v", i, err)
			}
			acks <- struct{}{}
		}
		wantBody(t, res, nil)
		return reads.Load() == before
	})
	before := reads.Load()
	if p.Send(t, req); reads.Load() == before {
		t.Error("the shim didn't see the reads of a replay")
	}
	up.WantBodyExecutions(t, req.Body, 1)
}

func TestSlowReplayDoesNotCountAsExecution(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Text(201, strings.Repeat("x", 16<<20)))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.WithLimits(harness.PaymentsRoute, "max_concurrent: 1"), Defaults: "max_response_body: 32MiB"})
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req).WantFresh(t, 201)
	p.AwaitInFlight(t, 0)
	if _, err := p.Open(t, req).Reader.ReadHead(req); err != nil {
		t.Fatal(err)
	}
	up.SetHandler(harness.Created)
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	up.WantExecutions(t, 2)
}
