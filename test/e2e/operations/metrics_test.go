package operations

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

func TestMetricsCountEveryOutcome(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: "response_timeout: 7s", Routes: `
  - {name: payments, path: "/pay", identity_header: X-Account, max_response_body: 1KiB, max_request_body: 1KiB}
  - {name: optional, path: /optional, missing_header: pass-through}`})
	triggerAllOutcomes(t, p, up, g)
	p.AwaitMetrics(t, map[string]float64{
		`requests_total{outcome="executed",route="payments"}`:            3,
		`requests_total{outcome="replayed",route="payments"}`:            2,
		`requests_total{outcome="released",route="payments"}`:            1,
		`requests_total{outcome="failed",route="payments"}`:              2,
		`requests_total{outcome="rejected",route="payments"}`:            10,
		`requests_total{outcome="passed_through",route="optional"}`:      1,
		`replays_total{route="payments"}`:                                2,
		`conflicts_total{reason="in_progress",route="payments"}`:         1,
		`conflicts_total{reason="key_reuse",route="payments"}`:           1,
		`conflicts_total{reason="replay_scope",route="payments"}`:        1,
		`conflicts_total{reason="outcome_unknown",route="payments"}`:     1,
		`conflicts_total{reason="response_not_stored",route="payments"}`: 1,
		`rejects_total{reason="missing_key",route="payments"}`:           1,
		`rejects_total{reason="invalid_key",route="payments"}`:           1,
		`rejects_total{reason="missing_identity",route="payments"}`:      1,
		`rejects_total{reason="invalid_identity",route="payments"}`:      1,
		`rejects_total{reason="request_too_large",route="payments"}`:     1,
		`record_size_bytes_count`:                                        3,
		`in_flight{route="payments"}`:                                    0,
		`overhead_seconds_count{outcome="executed",route="payments"}`:    3,
		`overhead_seconds_count{outcome="replayed",route="payments"}`:    2,
		`store_failures_total{op="claim"}`:                               0,
	})
	got := p.Metrics(t)
	for series, want := range map[string]float64{
		`idemproxy_upstream_duration_seconds_bucket{route="payments",le="+Inf"}`: got[`idemproxy_upstream_duration_seconds_count{route="payments"}`],
		`idemproxy_store_duration_seconds_bucket{op="claim",le="+Inf"}`:          got[`idemproxy_store_duration_seconds_count{op="claim"}`],
	} {
		if got[series] != want {
			t.Errorf("%s is %v, want %v", series, got[series], want)
		}
	}
	checkUnknownOutcomes(t, got)
}

// triggerAllOutcomes sends requests that produce every outcome counted by the metrics. Most
// outcomes occur exactly once.
func triggerAllOutcomes(t *testing.T, p *harness.Proxy, up *harness.Upstream, g *harness.Gate) {
	t.Helper()
	account := []string{"X-Account: alice"}
	req := harness.Request{Key: harness.NewKey(), Body: "x", Header: account}
	p.Send(t, req).WantFresh(t, 201)
	p.Send(t, req)
	p.Send(t, req)
	other := req
	other.Body = "y"
	p.Send(t, other).WantRejected(t, 422, "key_reuse")
	other = req
	other.Header = append(slices.Clone(account), "Authorization: Bearer 0123456789abcdef")
	p.Send(t, other).WantRejected(t, 409, "replay_scope")

	up.SetHandler(harness.Text(429, "slower"))
	p.Send(t, harness.Request{Key: harness.NewKey(), Header: account}).WantFresh(t, 429)
	up.SetHandler(harness.Text(200, strings.Repeat("x", 2000)))
	req.Key = harness.NewKey()
	p.Send(t, req).WantFresh(t, 200)
	p.Send(t, req).WantRejected(t, 409, "response_not_stored")

	up.SetHandler(harness.DropConnection())
	req.Key = harness.NewKey()
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
	never := harness.NewGate(t)
	up.SetHandler(harness.Gated(never, harness.Created))
	req.Key = harness.NewKey()
	p.Send(t, req).WantRejected(t, 504, "upstream_timeout")

	up.SetHandler(harness.Gated(g, harness.Created))
	req.Key = harness.NewKey()
	running := p.SendAsync(req)
	g.AwaitArrival(t)
	p.Send(t, req).WantRejected(t, 409, "in_progress")
	g.Open()
	running.Wait(t).WantFresh(t, 201)

	p.Send(t, harness.Request{Header: account}).WantRejected(t, 400, "missing_key")
	p.Send(t, harness.Request{Key: "a b", Header: account}).WantRejected(t, 400, "invalid_key")
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 400, "missing_identity")
	p.Send(t, harness.Request{Key: harness.NewKey(), Header: []string{"X-Account: a b"}}).WantRejected(t, 400, "invalid_identity")
	p.Send(t, harness.Request{Key: harness.NewKey(), Header: account, Body: strings.Repeat("x", 2000)}).WantRejected(t, 413, "request_too_large")
	up.SetHandler(harness.Created)
	p.Send(t, harness.Request{Target: "/optional"}).WantFresh(t, 201)
}

func checkUnknownOutcomes(t *testing.T, series map[string]float64) {
	t.Helper()
	unknown := 0.0
	for name, value := range series {
		if strings.HasPrefix(name, `idemproxy_unknown_outcomes_total{`) && strings.Contains(name, `route="payments"`) {
			unknown += value
		}
	}
	if unknown != 2 {
		t.Errorf("got %v unknown outcomes, want 2", unknown)
	}
}

// Label values never come from the request, so clients cannot inflate metric cardinality.
func TestClientsCannotCreateMetricSeries(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	sendUnique := func(n int) {
		for range n {
			word := harness.Unique("word")
			p.Send(t, harness.Request{Method: "GET", Target: "/" + word + "?" + word + "=" + word})
			p.Send(t, harness.Request{Method: strings.ToUpper(word[:4]) + word[5:9], Target: "/" + word})
			p.Send(t, harness.Request{Target: "/pay", Key: word, Body: word, Header: []string{"Authorization: Basic " + word}})
			p.Send(t, harness.Request{Target: "/pay/?" + word, Key: word + " "})
		}
		p.AwaitMetrics(t, map[string]float64{`in_flight{route="payments"}`: 0})
	}
	sendUnique(1)
	p.AwaitMetricAtLeast(t, scanTimestamp, 1) // the first scan adds series
	before := len(p.Metrics(t))
	sendUnique(5)
	if after := len(p.Metrics(t)); after != before {
		t.Errorf("got %d series, want %d", after, before)
	}
}

func TestOneLogLinePerRequest(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Set-Cookie", "session=marker-of-the-response")
		harness.Text(201, "marker-of-the-body")(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: payments, path: "/pay/{card}", redact_path: true, identity_header: X-Account}`})
	p.AddSecrets("marker-of-the-response", "marker-of-the-body", "4242424242424242", "marker-of-the-path")
	req := harness.Request{Key: harness.NewKey(), Target: "/pay/4242424242424242?token=marker-of-the-query", Body: "marker-of-the-request", Header: []string{"X-Account: marker-of-the-account", "Authorization: Bearer marker-of-the-credential", "Cookie: c=marker-of-the-cookie"}}
	first := p.Send(t, req).WantFresh(t, 201)
	p.AwaitLog(t, `"outcome":"executed"`) // the line may be logged after the response is sent
	p.Send(t, req).WantReplayOf(t, first)
	p.AwaitLog(t, `"outcome":"replayed"`)
	other := req
	other.Body += "2"
	p.Send(t, other).WantRejected(t, 422, "key_reuse")
	p.AwaitLog(t, `"outcome":"rejected"`)
	up.SetHandler(harness.DropConnection())
	req.Key = harness.NewKey()
	p.Send(t, req).WantRejected(t, 502, "upstream_failed")
	p.Send(t, harness.Request{Method: "GET", Target: "/marker-of-the-path"})
	p.Stop()

	var lines []map[string]any
	for line := range strings.Lines(p.Log.String()) {
		var entry map[string]any
		if err := json.Unmarshal([]byte(line), &entry); err != nil {
			t.Errorf("log line is not JSON: %q", line)
			continue
		}
		if entry["route"] == "payments" {
			lines = append(lines, entry)
		}
	}
	if len(lines) != 4 {
		t.Fatalf("got %d log lines, want 4:\n%s", len(lines), p.Log)
	}
	for i, want := range []struct {
		outcome string
		status  float64
	}{{"executed", 201}, {"replayed", 201}, {"rejected", 422}, {"failed", 502}} {
		if lines[i]["outcome"] != want.outcome || lines[i]["status"] != want.status {
			t.Errorf("line %d is %v, want %v", i, lines[i], want)
		}
	}
	if hash, _ := lines[0]["key_hash"].(string); hash == "" || hash != lines[1]["key_hash"] || hash == lines[3]["key_hash"] {
		t.Errorf("got %v, want key_hash to match only for the same key", lines)
	}
}

// Errors from an unreachable store must not leak the store's password into the log.
func TestDebugLogOmitsStorePasswords(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	unreachable := harness.LocalAddr(1)
	for name, yaml := range map[string]string{
		"redis":    `type: redis, redis: {url: "redis://sidecar:marker-of-the-password@` + unreachable + `/0"}`,
		"sentinel": `type: redis, redis: {master_name: m, addresses: ["` + unreachable + `"], username: sidecar, password: marker-of-the-password}`,
		"postgres": `type: postgres, postgres: {url: "postgres://sidecar:marker-of-the-password@` + unreachable + `/db"}`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := harness.Start(t, harness.Config{
				Store: harness.Store{YAML: yaml}, UpstreamURL: up.URL, SkipReadyWait: true,
				Routes: `
  - {name: pay, path: /pay}
  - {name: passes, path: /passes, on_store_failure: pass-through}`,
			})
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantRejected(t, 503, "store_unavailable")
			p.Send(t, harness.Request{Key: harness.NewKey(), Target: "/passes"}).WantFresh(t, 201)
			p.Stop()
			if log := p.Log.String(); !strings.Contains(log, "store_unavailable") {
				t.Errorf("the log does not mention store_unavailable:\n%s", log)
			}
		})
	}
}

func TestOverheadExcludesSlowClients(t *testing.T) {
	t.Parallel()
	const delay = 2 * time.Second
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(201, strings.Repeat("x", 12<<20)), `  - {name: pay, path: /pay, max_response_body: 16MiB}`)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	for _, outcome := range []string{"executed", "replayed"} {
		c := p.Dial(t)
		c.Send(t, strings.TrimSuffix(string(req.Bytes()), req.Body))
		time.Sleep(delay) // simulate a slow upload
		uploaded := time.Now()
		c.Send(t, req.Body)
		res, err := c.Reader.ReadHead(req)
		if err != nil {
			t.Fatal(err)
		}
		latency := time.Since(uploaded)
		time.Sleep(delay) // simulate a slow download
		if err := c.Reader.ReadBody(res); err != nil {
			t.Fatal(err)
		}
		labels := `{outcome="` + outcome + `",route="pay"}`
		p.AwaitMetricAtLeast(t, "overhead_seconds_count"+labels, 1)
		if got := p.Metric(t, "idemproxy_overhead_seconds_sum"+labels); got <= 0 || got > (latency+delay/2).Seconds() {
			t.Errorf("%s: overhead is %.3fs, but the client waited only %v", outcome, got, latency)
		}
	}
	up.WantExecutions(t, 1)
}
