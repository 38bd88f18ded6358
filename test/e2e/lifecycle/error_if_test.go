package lifecycle

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

const (
	errorIf      = `error_if: [{json: /error}, {header: X-Sum, equals: confidential}]`
	databaseDown = `{"error": "the database is down"}`
)

func TestErrorIfCountsAs500(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Defaults: errorIf + ", max_response_body: 4MiB", Routes: `
  - {name: once, path: /once}
  - {name: again, path: /again, on_unknown_outcome: at-least-once}
  - {name: direct, path: /direct, mode: "off"}`,
	})
	var matches, failed int
	for name, tc := range map[string]struct {
		handler harness.Handler
		matches bool
	}{
		"body":    {harness.Text(200, databaseDown), true},
		"202":     {harness.Text(202, databaseDown), true},
		"trailer": {respondWith("text/plain", "no", true), true},
		"gzip": {func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set("Content-Encoding", "gzip")
			z := gzip.NewWriter(w)
			io.WriteString(z, databaseDown)
			z.Close()
		}, true},
		"success":      {harness.Text(200, `{"result": 1, "error": null}`), false},
		"402":          {harness.Text(402, databaseDown), false},
		"batch":        {harness.Text(200, "["+databaseDown+"]"), false},
		"not buffered": {harness.Text(200, databaseDown+strings.Repeat(" ", harness.MiB)), false},
		"stream":       {respondWith("text/event-stream", "data: "+databaseDown+"\n\n", true), false},
	} {
		t.Run(name, func(t *testing.T) {
			up.SetHandler(tc.handler)
			direct := p.Send(t, harness.Request{Target: "/direct"})
			for _, target := range []string{"/once", "/again"} {
				req := harness.Request{Target: target, Key: harness.NewKey(), Body: harness.Unique("order")}
				up.SetHandler(tc.handler)
				first := p.Send(t, req).WantFresh(t, direct.Status)
				if !bytes.Equal(first.Body, direct.Body) || first.Get("X-Should-Retry") != "" {
					t.Errorf("got\n%s\nwant the upstream's response\n%s", first, direct)
				}
				up.SetHandler(harness.Created)
				if tc.matches && target == "/again" {
					p.SendAndReplay(t, req, 201)
					up.WantBodyExecutions(t, req.Body, 2)
				} else {
					p.Send(t, req).WantReplayOf(t, first)
					up.WantBodyExecutions(t, req.Body, 1)
				}
			}
			if tc.matches {
				matches++
			}
			if tc.matches || direct.Status >= 400 {
				failed++
			}
		})
	}
	p.AwaitMetrics(t, map[string]float64{
		`recorded_errors_total{route="once"}`: float64(matches), `replayed_errors_total{route="once"}`: float64(matches),
		`recorded_errors_total{route="again"}`: 0, `requests_total{outcome="released",route="again"}`: float64(matches),
	})
	for query, want := range map[string]int{"status=5xx": matches, "route=once&failed=true": failed} {
		if got := len(p.ListKeys(t, query)); got != want {
			t.Errorf("%s: got %d keys, want %d", query, got, want)
		}
	}
	for _, outcome := range []string{"executed", "replayed", "released"} {
		p.AwaitLog(t, `"outcome":"`+outcome+`"`, `"status":200`, `"error_if":true`)
	}
	if _, out, _ := harness.Run(t, "explain", "-c", p.ConfigFile, "POST", "/once"); !strings.Contains(out, "error_if[0].json") {
		t.Errorf("explain does not show the conditions:\n%s", out)
	}
}

func TestErrorIfFollowsOtherSettings(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Text(200, databaseDown))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Defaults: errorIf, Routes: `
  - {name: held, path: /held, unknown_statuses: [500]}
  - {name: freed, path: /freed, release_if: [{json: /error, equals: the database is down}]}`})
	held, freed := harness.Request{Target: "/held", Key: harness.NewKey()}, harness.Request{Target: "/freed", Key: harness.NewKey()}
	p.Send(t, held).WantFresh(t, 200)
	p.Send(t, freed).WantFresh(t, 200)
	up.SetHandler(harness.Created)
	p.Send(t, held).WantRejected(t, 409, "outcome_unknown")
	p.Send(t, freed).WantFresh(t, 201)
}

// Without equals, this condition matches every success. The warnings that follow must not blame
// only health_path.
func TestErrorIfThatMatchesSuccessesIsNamed(t *testing.T) {
	t.Parallel()
	for message, upstream := range map[string]string{
		"upstream probe is unreliable": "health_path: /health", "outages may go unnoticed": "",
	} {
		up := harness.NewUpstream(t, harness.Text(200, `{"code": 200}`))
		p := harness.Start(t, harness.Config{
			Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: upstream,
			Routes: `  - {name: payments, path: /pay, on_unknown_outcome: at-least-once, error_if: [{json: /code}]}`,
		})
		harness.Eventually(t, "the log says "+message, func() bool {
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 200)
			return strings.Contains(p.Log.String(), message)
		})
		p.AwaitLog(t, message, "check that error_if matches no success")
	}
}

// PHP answers a crash with an empty 200, or with its own text.
func TestPlainTextRecipe(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	guide, err := os.ReadFile(root + "docs/guides/protocols.md")
	if err != nil {
		t.Fatal(err)
	}
	_, row, _ := strings.Cut(string(guide), "| Plain text | `")
	condition, _, _ := strings.Cut(row, "`")
	p := startRecipe(t, "\nroutes: [{name: orders, path: /order.php, on_unknown_outcome: at-least-once, error_if: "+condition+"}]", up)
	for response, executions := range map[string]int{"OK 17": 1, "ERROR 5": 2, "<b>Fatal error</b>": 2, "": 2} {
		req := harness.Request{Target: "/order.php", Key: harness.NewKey(), Body: harness.Unique("order_no=")}
		up.SetHandler(harness.Text(200, response))
		p.Send(t, req).WantFresh(t, 200)
		p.Send(t, req)
		up.WantBodyExecutions(t, req.Body, executions)
	}
}

func TestErrorIfIsObserved(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(200, databaseDown),
		`  - {name: payments, path: /pay, mode: observe, on_unknown_outcome: at-least-once, `+errorIf+`}`)
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req).WantFresh(t, 200)
	p.AwaitLog(t, `"would":"released"`, `"error_if":true`)
	up.SetHandler(harness.Created)
	p.Send(t, req)
	p.AwaitObserved(t, "executed", 1)
}

const (
	graphQLCrash   = `{"data": null, "errors": [{"message": "down", "path": ["pay"]}]}`
	graphQLDecline = `{"data": null, "errors": [{"message": "no", "path": ["pay"], "extensions": {"code": "DECLINED"}}]}`
	jsonRPCCrash   = `{"jsonrpc": "2.0", "id": 1, "error": {"code": -32603, "message": "down"}}`
)

func TestProtocolErrorIsListedAndNeverFreesKey(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  - {name: hold, path: /hold}
  - {name: again, path: /again, on_unknown_outcome: at-least-once}
  - {name: resend, path: /resend, on_unknown_outcome: resend}
  - {name: released, path: /released, release_statuses: [500]}
  - {name: unknown, path: /unknown, unknown_statuses: [500], on_unknown_outcome: release}
  - {name: none, path: /none, error_if: []}
  - {name: own, path: /own, error_if: [{json: /failed}]}`})
	for route, listed := range map[string]int{"hold": 2, "again": 2, "resend": 2, "released": 2, "unknown": 2, "none": 0, "own": 0} {
		for _, body := range []string{graphQLCrash, jsonRPCCrash, graphQLDecline} {
			up.SetHandler(harness.Text(200, body))
			req := harness.Request{Target: "/" + route, Key: harness.NewKey(), Body: harness.Unique("order")}
			first := p.Send(t, req).WantFresh(t, 200)
			if string(first.Body) != body {
				t.Errorf("%s: got %s, want %s", route, first.Body, body)
			}
			p.Send(t, req).WantReplayOf(t, first)
			up.WantBodyExecutions(t, req.Body, 1)
		}
		if got := len(p.ListKeys(t, "failed=true&route="+route)); got != listed {
			t.Errorf("%s: got %d failed keys, want %d", route, got, listed)
		}
	}
}

func TestProtocolErrorIsObserved(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(200, jsonRPCCrash),
		`  - {name: payments, path: /pay, mode: observe, on_unknown_outcome: at-least-once}`)
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 200)
	p.AwaitLog(t, `"would":"executed"`, `"error_if":true`)
}
