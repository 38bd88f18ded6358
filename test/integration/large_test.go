package integration

import (
	"bytes"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Caddy 2.6.2 ends a chunked response normally when its backend aborts it. Behind such a gateway,
// a replay must not begin unless the client can tell whether it is whole.

// A download is a request that is running in the background.
type download struct {
	began, ended chan struct{} // closed when the status, and the end of the body, have arrived
	status       int
	body         []byte
	err          error
}

func startDownload(t *testing.T, addr, key string) *download {
	d := &download{began: make(chan struct{}), ended: make(chan struct{})}
	client := harness.HTTPClients(t)["HTTP/1.1"]
	go func() {
		defer close(d.ended)
		req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+addr+"/pay", strings.NewReader("x"))
		req.Header.Set("Idempotency-Key", key)
		res, err := client.Do(req)
		close(d.began)
		if d.err = err; err == nil {
			defer res.Body.Close()
			d.status = res.StatusCode
			d.body, d.err = io.ReadAll(res.Body)
		}
	}()
	return d
}

func (d *download) hasBegun() bool {
	select {
	case <-d.began:
		return true
	default:
		return false
	}
}

// want waits for the whole body or, if code is set, for a 409 with that code.
func (d *download) want(t *testing.T, body []byte, code string) {
	t.Helper()
	harness.Receive(t, "the end of the response", d.ended)
	ok := d.status == 201 && bytes.Equal(d.body, body)
	if code != "" {
		ok = d.status == 409 && bytes.Contains(d.body, []byte(strconv.Quote(code)))
	}
	if !ok || d.err != nil {
		t.Errorf("got status %d, %d of %d bytes, and error %v; want the code %q, or else the whole body",
			d.status, len(d.body), len(body), d.err, code)
	}
}

func TestRetryBehindCaddyGetsWholeResponseOrRejection(t *testing.T) {
	t.Parallel()
	const firstBytes = 2 * harness.MiB
	for name, c := range map[string]struct {
		limit     string // max_response_body
		size      int
		hasLength bool
		breaksOff bool
		code      string // of the rejection; empty for a replay
	}{
		"fits":                       {size: 4 * harness.MiB},
		"fits, with a length":        {size: 4 * harness.MiB, hasLength: true},
		"too large to keep":          {size: 11 * harness.MiB, code: "response_not_stored"},
		"breaks off":                 {size: 4 * harness.MiB, breaksOff: true, code: "response_not_stored"},
		"breaks off, with a length":  {size: 4 * harness.MiB, hasLength: true, breaksOff: true, code: "response_not_stored"},
		"within a raised limit":      {limit: "5MiB", size: 4 * harness.MiB},
		"above a raised limit":       {limit: "3MiB", size: 4 * harness.MiB, code: "response_not_stored"},
		"breaks off, a raised limit": {limit: "5MiB", size: 4 * harness.MiB, breaksOff: true, code: "outcome_unknown"},
	} {
		t.Run(name, func(t *testing.T) {
			body := harness.RandomBody(1, c.size)
			head, rest := harness.NewGate(t), harness.NewGate(t)
			route := "  - {name: payments, path: /pay, in_flight: wait}"
			if c.limit != "" {
				route = strings.Replace(route, "}", ", max_response_body: "+c.limit+"}", 1)
			}
			up, p := harness.StartWithUpstream(t, harness.RedisStore(t), func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
				head.Wait()
				if c.hasLength {
					w.Header().Set("Content-Length", strconv.Itoa(c.size))
				}
				w.WriteHeader(201)
				w.Write(body[:firstBytes])
				http.NewResponseController(w).Flush()
				rest.Wait()
				if c.breaksOff {
					panic(http.ErrAbortHandler)
				}
				w.Write(body[firstBytes:])
			}, route)
			caddy, key := startCaddy(t, p.Addr), harness.NewKey()
			const waiting = `waiting{reason="duplicate",route="payments"}`

			// One retry arrives before the response, and one while its parts are being stored.
			first := p.Open(t, harness.Request{Key: key, Body: "x"})
			head.AwaitArrival(t)
			early := startDownload(t, caddy, key)
			p.AwaitMetricAtLeast(t, waiting, 1)
			head.Open()
			if _, err := io.CopyN(io.Discard, first, firstBytes*3/4); err != nil {
				t.Fatal(err)
			}
			first.Close()
			late := startDownload(t, caddy, key)
			harness.Eventually(t, "the second retry to arrive", func() bool { return late.hasBegun() || p.Metric(t, "idemproxy_"+waiting) == 2 })
			rest.Open()

			early.want(t, body, c.code)
			late.want(t, body, c.code)
			up.WantExecutions(t, 1)
		})
	}
}

func TestRetryBehindCaddyFollowsStream(t *testing.T) {
	t.Parallel()
	for _, contentType := range []string{"text/event-stream", "application/x-ndjson; charset=utf-8"} {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, harness.RedisStore(t), harness.TwoEvents(contentType, g), harness.WaitingRoute)
		caddy, key := startCaddy(t, p.Addr), harness.NewKey()
		first := startDownload(t, caddy, key)
		g.AwaitArrival(t)

		retry := startDownload(t, caddy, key)
		harness.Receive(t, "a replay while the stream runs", retry.began)
		g.Open()
		for _, d := range []*download{first, retry} {
			harness.Receive(t, "the end of the stream", d.ended)
			if string(d.body) != "one\n\ntwo\n\n" || d.err != nil {
				t.Errorf("%s: got %q and error %v, want both events", contentType, d.body, d.err)
			}
		}
		up.WantExecutions(t, 1)
	}
}

// A response above the default limit is kept only briefly, so a part can expire during its replay.
func TestExpiringReplayBehindCaddyIsVisiblyTruncated(t *testing.T) {
	t.Parallel()
	body, g, redis := harness.RandomBody(1, 2*harness.MiB), harness.NewGate(t), testenv.StartRedis(t)
	store := harness.RedisStoreAt(redis.Addr(), harness.StoreTimeout)
	up, p := harness.StartWithUpstream(t, store, harness.Gated(g, harness.Text(201, string(body))), harness.WaitingRoute)
	caddy, key := startCaddy(t, p.Addr), harness.NewKey()
	first := startDownload(t, caddy, key)
	g.AwaitArrival(t)
	retry := startDownload(t, caddy, key)
	p.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="payments"}`, 1)
	g.Open()
	first.want(t, body, "")
	retry.want(t, body, "")

	parts := redis.Client().Keys(t.Context(), store.Prefix+".*.5").Val()
	if len(parts) != 1 {
		t.Fatalf("got the keys %q, want the fifth part", parts)
	}
	redis.Do("del", parts[0])
	cut := startDownload(t, caddy, key)
	harness.Receive(t, "the end of the response", cut.ended)
	if cut.err == nil {
		t.Errorf("got status %d and %d of %d bytes, want a read error", cut.status, len(cut.body), len(body))
	}
	startDownload(t, caddy, key).want(t, body, "response_not_stored")
	up.WantExecutions(t, 1)
}
