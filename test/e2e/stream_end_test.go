package e2e

import (
	"context"
	"io"
	"net/http"
	"testing"
)

// The proxy cuts an idle stream after its client has left, whether or not it is still being recorded.
func TestCutStreamIsUnknown(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		up := newUpstream(t, events(stream, newGate(t)))
		p := start(t, setup{store: s, upstream: up.url, upstreams: "response_timeout: 5s", routes: resumableBoth})
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		var reqs []request
		for _, abandoned := range []bool{true, false} {
			for _, target := range []string{"/hold", "/release"} {
				req := request{target: target, key: newKey(), body: "x"}
				first(t, p.askAt(ctx, t, bothClients(t)["HTTP/1.1"], req))
				reqs = append(reqs, req)
			}
			if abandoned {
				p.counted(t, map[string]float64{"buffered_bytes": 0})
			}
		}
		leave()
		p.counted(t, map[string]float64{
			`unknown_outcomes_total{cause="timeout",route="hold"}`:    2,
			`unknown_outcomes_total{cause="timeout",route="release"}`: 2,
			`requests_total{outcome="executed",route="hold"}`:         0,
		})
		up.responds(created)
		for _, req := range reqs {
			if retry := p.send(t, req); req.target == "/hold" {
				retry.refused(t, 409, "outcome_unknown")
			} else {
				retry.fresh(t, 201)
			}
		}
		up.saw(t, 6)
	})
}

func TestFollowersGetUnannouncedTrailers(t *testing.T) {
	t.Parallel()
	for protocol, client := range bothClients(t) {
		for _, respond := range []func(*gate) handler{
			func(g *gate) handler { return events(stream, g) }, // also has an announced trailer
			func(g *gate) handler { return halves(size, g) },
		} {
			g, key := newGate(t), newKey()
			up, p := startBoth(t, memory(), func(w http.ResponseWriter, r *received) {
				respond(g)(w, r)
				w.Header().Set(http.TrailerPrefix+"X-Result", "ok")
			}, resumable)
			check := func(who string, res *http.Response) {
				if _, err := io.Copy(io.Discard, res.Body); err != nil || res.Trailer.Get("X-Result") != "ok" {
					t.Errorf("%s: the %s got trailers %v and error %v", protocol, who, res.Trailer, err)
				}
			}
			owner, follower := p.ask(t.Context(), t, client, key, stream), p.ask(t.Context(), t, client, key, stream)
			g.open()
			check("first client", owner)
			check("follower", follower)
			check("replay", p.ask(t.Context(), t, client, key, stream))
			up.saw(t, 1)
		}
	}
}

// A response above max_response_body completes its claim early, while the upstream is still working.
func TestUnstoredResponseHoldsKeyUntilItEnds(t *testing.T) {
	eachStore(t, func(t *testing.T, s storage) {
		g := newGate(t)
		up, p := startBoth(t, s, halves(size, g), `  - {name: payments, path: /pay, ttl: 6s, lease: 3s, max_response_body: 1KiB}`)
		req := request{key: newKey(), body: unique("export")}
		running := p.begin(req)
		g.arrived(t)
		p.grew(t, `store_duration_seconds_count{op="complete"}`, 1)
		up.responds(created)
		p.outlast(t, request{key: newKey()})
		p.send(t, req).refused(t, 409, "response_not_stored")
		g.open()
		running.wait(t).fresh(t, 200)
		up.executed(t, req.body, 1)
	})
}
