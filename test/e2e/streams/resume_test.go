package streams

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// randomResponse returns a handler that responds with a body of the given size. The body differs
// for each execution. Only SSE responses omit Content-Length.
func randomResponse(contentType string, size int) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", contentType)
		if contentType != "text/event-stream" {
			w.Header().Set("Content-Length", strconv.Itoa(size))
		}
		_, _ = w.Write(harness.RandomBody(r.Seq, size))
	}
}

// readAndDisconnect sends req, reads the given number of bytes of the response, and disconnects.
func readAndDisconnect(t *testing.T, p *harness.Proxy, client *http.Client, req harness.Request, bytes int) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	res := p.PostKey(ctx, t, client, req.Key, req.Body)
	if _, err := io.CopyN(io.Discard, res.Body, int64(bytes)); err != nil {
		t.Errorf("reading the first %d bytes: %v", bytes, err)
	}
}

// readFullResponse sends req, checks that it succeeds, and returns the whole response body.
func readFullResponse(t *testing.T, p *harness.Proxy, client *http.Client, req harness.Request) []byte {
	t.Helper()
	res := p.PostKey(t.Context(), t, client, req.Key, req.Body)
	b, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		t.Errorf("got status %d, %d bytes and error %v, want a complete 200 response", res.StatusCode, len(b), err)
	}
	return b
}

// TestRetryAfterDisconnectGetsFullResponse disconnects a client at twenty different offsets. Later
// retries must get the complete original response, and the upstream must execute only once.
func TestRetryAfterDisconnectGetsFullResponse(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		for contentType, size := range map[string]int{"text/event-stream": 3_000_000, "application/zip": 30_000_000} {
			up := harness.NewUpstream(t, randomResponse(contentType, size))
			p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.ResumableRoute})
			clients, req := harness.HTTPClients(t), harness.Request{Key: harness.NewKey(), Body: "x"}
			for i := range 20 {
				readAndDisconnect(t, p, clients[[]string{"HTTP/1.1", "h2c"}[i%2]], req, 1+i*size/20)
			}
			for protocol, client := range clients {
				if got := readFullResponse(t, p, client, req); sha256.Sum256(got) != sha256.Sum256(harness.RandomBody(1, size)) {
					t.Errorf("%s over %s: final retry's body (%d bytes) differs from the upstream's", contentType, protocol, len(got))
				}
			}
			up.WantExecutions(t, 1)
		}
	})
}

// TestLastByteIsSentAfterRecording covers responses with a Content-Length. A client considers such
// a response complete as soon as the last byte arrives. The proxy must hold that byte back until
// every instance can replay the response, even if the upstream ends its stream slightly later.
func TestLastByteIsSentAfterRecording(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		const size = 1_100_000
		var h2 http.Protocols
		h2.SetUnencryptedHTTP2(true)
		l := harness.Listen(t)
		up := harness.ServeUpstream(t, l, &h2, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			randomResponse("application/zip", size)(w, r)
			_ = http.NewResponseController(w).Flush()
			time.Sleep(50 * time.Millisecond)
		})
		cfg := harness.Config{Store: s, UpstreamURL: "h2c://" + l.Addr().String(), Routes: `  - {name: payments, path: /pay, max_response_body: 2MiB}`}
		a, b, client := harness.Start(t, cfg), harness.Start(t, cfg), harness.HTTPClients(t)["HTTP/1.1"]
		for i := range 5 {
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			readAndDisconnect(t, a, client, req, size)
			if retry := b.Send(t, req); retry.Status != 200 || retry.Get(harness.ReplayHeader) != "true" || len(retry.Body) != size {
				t.Fatalf("retry: got %.300s, want a full replay", retry)
			}
			up.WantExecutions(t, i+1)
		}
	})
}

// TestFollowersJoinStream sends retries to another instance in the middle of a stream. They must
// get the earlier events immediately, and the remaining events at the same time as the first
// client.
func TestFollowersJoinStream(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.TwoEvents("text/event-stream", g))
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.ResumableRoute}
		a, b := harness.Start(t, cfg), harness.Start(t, cfg)
		for protocol, client := range harness.HTTPClients(t) {
			req := harness.Request{Key: harness.NewKey(), Body: protocol}
			owner := a.PostKey(t.Context(), t, client, req.Key, req.Body)
			readFirstEvent(t, owner)
			var followers []*http.Response
			for range 2 {
				start := time.Now()
				res := b.PostKey(t.Context(), t, client, req.Key, req.Body)
				readFirstEvent(t, res)
				t.Logf("%s: the first event arrived after %v", protocol, time.Since(start))
				followers = append(followers, res)
			}
			g.Open()
			for _, res := range append(followers, owner) {
				rest, err := io.ReadAll(res.Body)
				if err != nil || string(rest) != "two\n\n" || res.Trailer.Get("X-Sum") != "2" {
					t.Errorf("%s: got remainder %q, trailers %v and error %v, want the second event and X-Sum: 2", protocol, rest, res.Trailer, err)
				}
			}
			up.WantBodyExecutions(t, protocol, 1)
		}
	})
}

// TestLastEventIDResumesStream verifies that a retry with Last-Event-ID gets only the later events,
// both during the stream and after it has ended.
func TestLastEventIDResumesStream(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		_, _ = io.WriteString(w, "data: a\n\n: ping\n\ndata: b\nid: own\n\ndata: c\r\n\r\n")
		_ = http.NewResponseController(w).Flush()
		g.Wait()
		_, _ = io.WriteString(w, "data: d\n\n")
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: strings.Replace(harness.ResumableRoute, "{", "{event_ids: true, ", 1)})
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	owner := p.PostKey(t.Context(), t, http.DefaultClient, req.Key, req.Body)
	prefix := make([]byte, len("data: a\nid: 12345678-1\n\n"))
	if _, err := io.ReadFull(owner.Body, prefix); err != nil {
		t.Fatal(err)
	}
	// the event ID's prefix identifies the execution
	name := string(prefix[len("data: a\nid: "):][:8])
	a, b, c, d := "data: a\nid: "+name+"-1\n\n", ": ping\n\ndata: b\nid: own\n\n", "data: c\r\nid: "+name+"-2\n\r\n", "data: d\nid: "+name+"-3\n\n"
	after := map[string]string{"": a + b + c + d, name + "-1": b + c + d, "own": c + d, name + "-2": d, "12345678-2": a + b + c + d}
	var live []harness.Pending
	var want []string
	for id, rest := range after {
		r := req
		r.Header = []string{"Last-Event-ID: " + id}
		live, want = append(live, p.SendAsync(r)), append(want, rest)
	}
	harness.Eventually(t, "all followers are connected", func() bool { return p.Metric(t, `idemproxy_in_flight{route="payments"}`) == 6 })
	g.Open()
	for i, follower := range live {
		if got := string(follower.Wait(t).Body); got != want[i] {
			t.Errorf("a follower got %q, want %q", got, want[i])
		}
	}
	if rest, err := io.ReadAll(owner.Body); err != nil || string(prefix)+string(rest) != a+b+c+d {
		t.Errorf("first client: got %q + %q and error %v, want %q", prefix, rest, err, a+b+c+d)
	}
	for id, rest := range after {
		r := req
		r.Header = []string{"Last-Event-ID: " + id}
		if got := string(p.Send(t, r).Body); got != rest {
			t.Errorf("retry with Last-Event-ID %q: got %q, want %q", id, got, rest)
		}
	}
	up.WantExecutions(t, 1)
	if other := p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}); strings.Contains(string(other.Body), name) {
		t.Errorf("another execution reused the event IDs: %q", other.Body)
	}
}

// TestHTTP10ClientDetectsTruncation verifies that an HTTP/1.0 client gets a read error if the
// upstream aborts or the proxy is killed. Such a client would mistake a clean close for the end of
// the response.
func TestHTTP10ClientDetectsTruncation(t *testing.T) {
	t.Parallel()
	for _, killed := range []bool{false, true} {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, twoHalves(3_000_000, g))
		p := harness.Start(t, harness.Config{UpstreamURL: up.URL, Routes: harness.ResumableRoute})
		var all []net.Conn
		for range 2 {
			c, err := net.Dial("tcp", p.Addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(harness.Timeout))
			fmt.Fprintf(c, "POST /pay HTTP/1.0\r\nIdempotency-Key: k\r\nContent-Length: %d\r\n\r\nbroken %s", len("broken "+stream), stream)
			if _, err := io.ReadFull(c, make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			all = append(all, c)
		}
		if killed {
			p.Kill()
		}
		g.Open()
		for i, c := range all {
			if n, err := io.Copy(io.Discard, c); err == nil {
				t.Errorf("client %d (proxy killed: %v): got EOF after %d bytes, want an error", i, killed, n)
			}
		}
		up.WantExecutions(t, 1)
	}
}

// TestIdleFollowersReleaseBuffers verifies that followers of an idle stream don't hold on to memory
// that other requests need.
func TestIdleFollowersReleaseBuffers(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.TwoEvents(stream, g))
	p := harness.Start(t, harness.Config{UpstreamURL: up.URL, Limits: "max_buffered_bytes: 4MiB", Routes: strings.Replace(harness.ResumableRoute, "{", "{max_request_body: 2MiB, ", 1)})
	client, key := harness.HTTPClients(t)["h2c"], harness.NewKey()
	for range 4 {
		readFirstEvent(t, p.PostKey(t.Context(), t, client, key, ""))
		harness.Eventually(t, "unused buffers are released", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") < harness.MiB })
	}
	up.SetHandler(harness.Created)
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 2*harness.MiB)}).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: 4}) // all four clients are still connected
	g.Open()
}
