package streams

import (
	"context"
	"io"
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
)

// TestAbortedStreamIsUnknownOutcome verifies that once the client has disconnected, the proxy
// aborts an idle stream and marks the outcome unknown. This must happen whether or not the stream
// is still being recorded.
func TestAbortedStreamIsUnknownOutcome(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.TwoEvents(stream, harness.NewGate(t)))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 5s", Routes: resumableRoutes})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var reqs []harness.Request
	for _, abandoned := range []bool{true, false} {
		for _, target := range []string{"/hold", "/release"} {
			req := harness.Request{Target: target, Key: harness.NewKey(), Body: "x"}
			readFirstEvent(t, p.Post(ctx, t, harness.HTTPClients(t)["HTTP/1.1"], req))
			reqs = append(reqs, req)
		}
		if abandoned {
			p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
		}
	}
	cancel()
	p.AwaitMetrics(t, map[string]float64{
		`unknown_outcomes_total{cause="timeout",route="hold"}`:    2,
		`unknown_outcomes_total{cause="timeout",route="release"}`: 2,
		`requests_total{outcome="executed",route="hold"}`:         0,
	})
	up.SetHandler(harness.Created)
	for _, req := range reqs {
		if retry := p.Send(t, req); req.Target == "/hold" {
			retry.WantRejected(t, 409, "outcome_unknown")
		} else {
			retry.WantFresh(t, 201)
		}
	}
	up.WantExecutions(t, 6)
}

func TestFollowersGetUnannouncedTrailers(t *testing.T) {
	t.Parallel()
	for protocol, client := range harness.HTTPClients(t) {
		for _, respond := range []func(*harness.Gate) harness.Handler{
			// this response also declares a trailer
			func(g *harness.Gate) harness.Handler { return harness.TwoEvents(stream, g) },
			func(g *harness.Gate) harness.Handler { return twoHalves(size, g) },
		} {
			g, key := harness.NewGate(t), harness.NewKey()
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), func(w http.ResponseWriter, r *harness.UpstreamRequest) {
				respond(g)(w, r)
				w.Header().Set(http.TrailerPrefix+"X-Result", "ok")
			}, harness.ResumableRoute)
			check := func(role string, res *http.Response) {
				if _, err := io.Copy(io.Discard, res.Body); err != nil || res.Trailer.Get("X-Result") != "ok" {
					t.Errorf("%s: the %s got trailers %v and error %v", protocol, role, res.Trailer, err)
				}
			}
			owner, follower := p.PostKey(t.Context(), t, client, key, stream), p.PostKey(t.Context(), t, client, key, stream)
			g.Open()
			check("first client", owner)
			check("follower", follower)
			check("replay", p.PostKey(t.Context(), t, client, key, stream))
			up.WantExecutions(t, 1)
		}
	}
}

// TestUnstoredResponseHoldsKeyUntilItEnds covers a response larger than max_response_body. The
// proxy marks the response as not stored as soon as the limit is exceeded, but the key must not
// expire while the upstream is still sending.
func TestUnstoredResponseHoldsKeyUntilItEnds(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		g := harness.NewGate(t)
		up, p := harness.StartWithUpstream(t, s, twoHalves(size, g), `  - {name: payments, path: /pay, ttl: 6s, lease: 3s, max_response_body: 1KiB}`)
		req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("export")}
		running := p.SendAsync(req)
		g.AwaitArrival(t)
		p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="complete"}`, 1)
		up.SetHandler(harness.Created)
		p.AwaitExpiry(t, harness.Request{Key: harness.NewKey()})
		p.Send(t, req).WantRejected(t, 409, "response_not_stored")
		g.Open()
		running.Wait(t).WantFresh(t, 200)
		up.WantBodyExecutions(t, req.Body, 1)
	})
}
