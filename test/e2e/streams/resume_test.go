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

// Responses that are large, or take long, and clients that lose their connection meanwhile.

// long is a response of this many bytes in pieces, which differ from execution to execution.
func long(kind string, size int) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", kind)
		if kind != "text/event-stream" {
			w.Header().Set("Content-Length", strconv.Itoa(size))
		}
		_, _ = w.Write(harness.RandomBody(r.Seq, size))
	}
}

// wantTakes reads some bytes of the response and leaves.
func wantTakes(t *testing.T, p *harness.Proxy, client *http.Client, req harness.Request, bytes int) {
	t.Helper()
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	res := p.PostKey(ctx, t, client, req.Key, req.Body)
	if _, err := io.CopyN(io.Discard, res.Body, int64(bytes)); err != nil {
		t.Errorf("the first %d bytes: %v", bytes, err)
	}
}

// wantWhole reads all of a response.
func wantWhole(t *testing.T, p *harness.Proxy, client *http.Client, req harness.Request) []byte {
	t.Helper()
	res := p.PostKey(t.Context(), t, client, req.Key, req.Body)
	b, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		t.Errorf("%d and %d bytes, %v", res.StatusCode, len(b), err)
	}
	return b
}

// A client is cut off at twenty places, and retries: it gets the same bytes, and the service is asked once.
func TestARetryGetsTheRest(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		for kind, size := range map[string]int{"text/event-stream": 3_000_000, "application/zip": 30_000_000} {
			up := harness.NewUpstream(t, long(kind, size))
			p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.ResumableRoute})
			clients, req := harness.HTTPClients(t), harness.Request{Key: harness.NewKey(), Body: "x"}
			for i := range 20 {
				wantTakes(t, p, clients[[]string{"HTTP/1.1", "h2c"}[i%2]], req, 1+i*size/20)
			}
			for protocol, client := range clients {
				if got := wantWhole(t, p, client, req); sha256.Sum256(got) != sha256.Sum256(harness.RandomBody(1, size)) {
					t.Errorf("%s over %s: the last retry got %d other bytes", kind, protocol, len(got))
				}
			}
			up.WantExecutions(t, 1)
		}
	})
}

// Who knows the length knows the end by its place. The last byte comes only when all replicas have the response,
// also if the service ends its stream a moment later.
func TestTheLastByteComesAfterTheRecord(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		const size = 1_100_000
		var h2 http.Protocols
		h2.SetUnencryptedHTTP2(true)
		l := harness.Listen(t)
		up := harness.ServeUpstream(t, l, &h2, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			long("application/zip", size)(w, r)
			_ = http.NewResponseController(w).Flush()
			time.Sleep(50 * time.Millisecond)
		})
		cfg := harness.Config{Store: s, UpstreamURL: "h2c://" + l.Addr().String(), Routes: `  - {name: payments, path: /pay, max_response_body: 2MiB}`}
		a, b, client := harness.Start(t, cfg), harness.Start(t, cfg), harness.HTTPClients(t)["HTTP/1.1"]
		for i := range 5 {
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			wantTakes(t, a, client, req, size)
			if again := b.Send(t, req); again.Status != 200 || again.Get(harness.ReplayHeader) != "true" || len(again.Body) != size {
				t.Fatalf("the retry got %.300s", again)
			}
			up.WantExecutions(t, i+1)
		}
	})
}

// Clients of another replica join in the middle: they see the beginning at once and the end with the first.
func TestOthersFollowAResponse(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.TwoEvents("text/event-stream", g))
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.ResumableRoute}
		a, b := harness.Start(t, cfg), harness.Start(t, cfg)
		for protocol, client := range harness.HTTPClients(t) {
			req := harness.Request{Key: harness.NewKey(), Body: protocol}
			owner := a.PostKey(t.Context(), t, client, req.Key, req.Body)
			first(t, owner)
			var followers []*http.Response
			for range 2 {
				began := time.Now()
				res := b.PostKey(t.Context(), t, client, req.Key, req.Body)
				first(t, res)
				t.Logf("%s: the first event came after %v", protocol, time.Since(began))
				followers = append(followers, res)
			}
			g.Open()
			for _, res := range append(followers, owner) {
				rest, err := io.ReadAll(res.Body)
				if err != nil || string(rest) != "two\n\n" || res.Trailer.Get("X-Sum") != "2" {
					t.Errorf("%s: then came %q, %v, %v", protocol, rest, res.Trailer, err)
				}
			}
			up.WantBodyExecutions(t, protocol, 1)
		}
	})
}

// A client that says which event it has seen last gets those after it, also while they come.
func TestAStreamGoesOnAfterAnEvent(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = io.WriteString(w, "data: a\n\n: ping\n\ndata: b\nid: own\n\ndata: c\r\n\r\n")
			_ = http.NewResponseController(w).Flush()
			g.Wait()
			_, _ = io.WriteString(w, "data: d\n\n")
		})
		p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: strings.Replace(harness.ResumableRoute, "{", "{event_ids: true, ", 1)})
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		owner := p.PostKey(t.Context(), t, http.DefaultClient, req.Key, req.Body)
		begun := make([]byte, len("data: a\nid: 12345678-1\n\n"))
		if _, err := io.ReadFull(owner.Body, begun); err != nil {
			t.Fatal(err)
		}
		name := string(begun[len("data: a\nid: "):][:8]) // of the execution
		a, b, c, d := "data: a\nid: "+name+"-1\n\n", ": ping\n\ndata: b\nid: own\n\n", "data: c\r\nid: "+name+"-2\n\r\n", "data: d\nid: "+name+"-3\n\n"
		after := map[string]string{"": a + b + c + d, name + "-1": b + c + d, "own": c + d, name + "-2": d, "12345678-2": a + b + c + d}
		var live []harness.Pending
		var want []string
		for id, rest := range after {
			r := req
			r.Header = []string{"Last-Event-ID: " + id}
			live, want = append(live, p.SendAsync(r)), append(want, rest)
		}
		harness.Eventually(t, "looked for the events", func() bool { return p.Metric(t, `idemproxy_in_flight{route="payments"}`) == 6 })
		g.Open()
		for i, follower := range live {
			if got := string(follower.Wait(t).Body); got != want[i] {
				t.Errorf("a follower got %q, want %q", got, want[i])
			}
		}
		if rest, err := io.ReadAll(owner.Body); err != nil || string(begun)+string(rest) != a+b+c+d {
			t.Errorf("the first client got %q and %q, %v", begun, rest, err)
		}
		for id, rest := range after {
			r := req
			r.Header = []string{"Last-Event-ID: " + id}
			if got := string(p.Send(t, r).Body); got != rest {
				t.Errorf("after %q a retry got %q, want %q", id, got, rest)
			}
		}
		up.WantExecutions(t, 1)
		if other := p.Send(t, harness.Request{Key: harness.NewKey(), Body: "x"}); strings.Contains(string(other.Body), name) {
			t.Errorf("another execution has the same IDs: %q", other.Body)
		}
	})
}

// Clients that make it hard to follow a response.

// An HTTP/1.0 client takes the end of a connection for that of a response. So it sees an error when the service
// breaks off or the proxy is killed.
func TestAnOldClientSeesThatAResponseBreaksOff(t *testing.T) {
	t.Parallel()
	for _, kills := range []bool{false, true} {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, halves(3_000_000, g))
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
		if kills {
			p.Kill()
		}
		g.Open()
		for i, c := range all {
			if n, err := io.Copy(io.Discard, c); err == nil {
				t.Errorf("client %d, proxy killed: %v: an end after %d bytes", i, kills, n)
			}
		}
		up.WantExecutions(t, 1)
	}
}

// Those who follow a response that is silent leave room for others.
func TestFollowersLeaveRoom(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.TwoEvents(stream, g))
	p := harness.Start(t, harness.Config{UpstreamURL: up.URL, Limits: "max_buffered_bytes: 4MiB", Routes: strings.Replace(harness.ResumableRoute, "{", "{max_request_body: 2MiB, ", 1)})
	client, key := harness.HTTPClients(t)["h2c"], harness.NewKey()
	for range 4 {
		first(t, p.PostKey(t.Context(), t, client, key, ""))
		harness.Eventually(t, "what it needs no more is free", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") < harness.MiB })
	}
	up.SetHandler(harness.Created)
	p.Send(t, harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 2*harness.MiB)}).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: 4}) // all are still there
	g.Open()
}
