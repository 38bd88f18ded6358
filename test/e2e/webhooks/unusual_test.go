package webhooks

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// The service answers every request with 200, as frameworks do for OPTIONS and catch-all pages.
func TestInexactMatchStoresNothing(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: id, host: service.example, path: /id, preset: webhook, key_from: [{json: /id}]}
  - {name: hash, path: /hash, preset: webhook, key_from: [{fingerprint: 1h}]}
  - {name: dot, path: /.netlify/hooks/, preset: webhook, key_from: [{json: /id}]}`)
	override := []string{"X-HTTP-Method-Override: POST"}
	forgeries := []harness.Request{
		{Method: "OPTIONS", Target: "/id", Header: override},
		{Target: "/id", Header: []string{"X-HTTP-Method-Override: OPTIONS"}},
		{Target: "/id?_method=OPTIONS"},
		{Target: "/ID"},
		{Target: "/id/"},
		{Target: "/i%64"},
		{Target: "/x/../id"},
		{Raw: "POST /id HTTP/1.1\r\nHost: service.example.\r\nContent-Length: 8\r\n\r\n" + `{"id":7}`},
	}
	for i, forged := range forgeries {
		forged.Body = fmt.Sprintf(`{"id":%d}`, i)
		genuine := harness.Request{Target: "/id", Body: forged.Body}
		p.Send(t, forged).WantFresh(t, 200)
		p.Send(t, genuine).WantFresh(t, 200)
		wantDuplicate(t, p.Send(t, genuine))
		wantDuplicate(t, p.Send(t, forged))
	}
	for range 2 {
		p.Send(t, harness.Request{Method: "OPTIONS", Target: "/hash", Header: override, Body: "x"}).WantFresh(t, 200)
	}
	p.Send(t, harness.Request{Target: "/.netlify/hooks", Body: `{"id":1}`}).WantFresh(t, 200)
	genuine := harness.Request{Target: "/.netlify/hooks/", Body: `{"id":1}`}
	p.Send(t, genuine).WantFresh(t, 200)
	wantDuplicate(t, p.Send(t, genuine))
	up.WantExecutions(t, 2*len(forgeries)+4)
	p.AwaitMetrics(t, map[string]float64{
		`bypasses_total{reason="inexact_match",route="id"}`:   float64(len(forgeries)),
		`bypasses_total{reason="inexact_match",route="hash"}`: 2,
	})
	p.AwaitLog(t, "request bypassed its route")
}

// If the forgery's response were recorded, every delivery of the event would get 422 key_reuse.
func TestInexactMatchStoresNothingWithFingerprints(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: hook, path: /hook, preset: webhook, key_from: [{json: /id}], fingerprint: {enabled: true}}
  - {name: api, path: /api, on_unknown_outcome: release, release_statuses: [4xx]}`)
	for i, forged := range []harness.Request{
		{Method: "OPTIONS", Target: "/hook", Header: []string{"X-HTTP-Method-Override: POST"}},
		{Target: "/hook?_method=OPTIONS"},
		{Target: "/HOOK"},
	} {
		forged.Body = fmt.Sprintf(`{"id":%d}`, i)
		genuine := harness.Request{Target: "/hook", Body: forged.Body}
		p.Send(t, forged).WantFresh(t, 200)
		p.Send(t, genuine).WantFresh(t, 200)
		wantDuplicate(t, p.Send(t, genuine))
	}
	p.SendAndReplay(t, harness.Request{Target: "/api/", Key: harness.NewKey()}, 200) // a stranger cannot guess this key
	up.WantExecutions(t, 7)
}

func TestInexactMatchIsExplainedAndObserved(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: payments, path: /hook, preset: webhook, key_from: [{header: X-Id}], mode: observe}
  - {name: live, path: /live, preset: webhook, key_from: [{header: X-Id}]}`)
	for _, step := range []struct {
		suffix, would string
		count         float64
	}{{"/", "passed_through", 1}, {"?_method=OPTIONS", "passed_through", 2}, {"", "executed", 1}, {"", "replayed", 1}} {
		p.Send(t, harness.Request{Target: "/hook" + step.suffix, Header: []string{"X-Id: 1"}}).WantFresh(t, 200)
		p.AwaitObserved(t, step.would, step.count)
		_, stdout, stderr := harness.Run(t, "explain", "-c", p.ConfigFile, "-H", "X-Id: 1", "POST", "/live"+step.suffix)
		if got, want := strings.Contains(stdout, "is not exactly the route's"), step.suffix != ""; got != want {
			t.Errorf("explain /live%s reports an inexact match: %t, want %t\n%s%s", step.suffix, got, want, stdout, stderr)
		}
	}
	up.WantExecutions(t, 4)
	p.AwaitMetrics(t, map[string]float64{`bypasses_total{reason="inexact_match",route="payments"}`: 2})
}

func TestLiteralsAfterWildcardMustMatchExactly(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: events, path: "/e/{shop}/Events/", preset: webhook, key_from: [{json: /id}]}`)
	for i, target := range []string{"/e/a/events/", "/e/a/%45vents/", "/e/a/Events"} {
		genuine := harness.Request{Target: "/e/a/Events/", Body: fmt.Sprintf(`{"id":%d}`, i)}
		p.Send(t, harness.Request{Target: target, Body: genuine.Body}).WantFresh(t, 200)
		p.Send(t, genuine).WantFresh(t, 200)
		wantDuplicate(t, p.Send(t, genuine))
	}
}

func TestInexactMatchIsRejectedWithoutStore(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, accept)
	redis := testenv.StartRedis(t)
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStoreAt(redis.Addr(), harness.Timeout/10), UpstreamURL: up.URL,
		Routes: "  - {name: id, path: /id, preset: webhook, key_from: [{json: /id}]}",
	})
	p.Send(t, harness.Request{Target: "/id", Body: `{"id":1}`}).WantFresh(t, 200)
	redis.Kill()
	p.Send(t, harness.Request{Target: "/id/", Body: `{"id":1}`}).WantRejected(t, 503, "store_unavailable")
	up.WantExecutions(t, 1)
}

func TestMethodOverrideCannotUseUpTheKeyOfAGET(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: reward, path: /reward, methods: [GET], missing_header: derive, key_from: [{query: id}], record_response: status}`)
	p.Send(t, harness.Request{Method: "OPTIONS", Target: "/reward?id=1", Header: []string{"X-HTTP-Method-Override: GET"}}).WantRejected(t, 400, "bad_request")
	p.Send(t, harness.Request{Method: "GET", Target: "/reward?id=1"}).WantFresh(t, 200)
	up.WantExecutions(t, 1)
}

func TestObserveModeReportsMethodOverrideOfAGET(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: payments, path: /reward, mode: observe, methods: [GET], missing_header: derive, key_from: [{query: id}], record_response: status}`)
	p.Send(t, harness.Request{Target: "/reward?id=1", Header: []string{"X-HTTP-Method-Override: GET"}}).WantFresh(t, 200)
	p.AwaitObserved(t, "bad_request", 1)
}

func gzipped(target, body string) harness.Request {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	_, _ = z.Write([]byte(body))
	_ = z.Close()
	return harness.Request{Target: target, Header: []string{jsonType, "Content-Encoding: gzip"}, Body: b.String()}
}

func TestGzipBody(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: id, path: /id, preset: webhook, key_from: [{json: /id}], max_request_body: 1KiB}
  - {name: header, path: /header, preset: webhook, key_from: [{json: /id}, {header: X-Id}]}
  - {name: hash, path: /hash, preset: webhook, key_from: [{json: /id}, {fingerprint: 1h}]}`)
	largest := fmt.Sprintf("%-1024s", `{"id":1}`)
	for _, target := range []string{"/id", "/hash"} {
		p.Send(t, gzipped(target, largest)).WantFresh(t, 200)
		wantDuplicate(t, p.Send(t, gzipped(target, `{"id":1,"attempt":2}`)))
		wantDuplicate(t, p.Send(t, harness.Request{Target: target, Body: `{"id":1}`}))
	}
	up.WantBodyExecutions(t, gzipped("", largest).Body, 2)

	p.Send(t, gzipped("/id", largest+" ")).WantFresh(t, 200) // too large to read

	// A compressed request takes its key from a later source if it can, and that key must not
	// change.
	req := gzipped("/header", `{"id":1}`)
	req.Header = append(req.Header, "X-Id: a")
	p.Send(t, req).WantFresh(t, 200)
	wantDuplicate(t, p.Send(t, harness.Request{Target: "/header", Header: []string{"X-Id: a"}}))
	up.WantExecutions(t, 4)

	bomb := gzipped("/header", fmt.Sprintf("%-1000000s", `{"id":2}`)) // expands too much to read
	p.Send(t, bomb).WantFresh(t, 200)
	p.Send(t, bomb).WantFresh(t, 200)
}

func TestUnparsableBody(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: hook, path: /hook, preset: webhook, key_from: [{json: /id}]}
  - {name: hold, path: /hold, preset: webhook, key_from: [{json: /id}], on_unknown_outcome: hold}
  - {name: derive, path: /derive, preset: webhook, key_from: [{json: /id}, pass], missing_header: derive}`)
	for _, req := range []harness.Request{
		{Header: []string{jsonType}, Body: `{"id":1,"value":NaN}`},
		{Header: []string{"Content-Encoding: br"}, Body: "\x0b\x03"},
		{Header: []string{"Content-Encoding: gzip"}, Body: "\x1f\x8b"},
		gzipped("", `{"id":1,"value":NaN}`),
	} {
		for _, req.Target = range []string{"/hold", "/derive"} {
			p.Send(t, req).WantRejected(t, 400, "invalid_key")
		}
		req.Target = "/hook"
		p.Send(t, req).WantFresh(t, 200)
		up.WantBodyExecutions(t, req.Body, 1)
	}
	p.AwaitMetrics(t, map[string]float64{`bypasses_total{reason="unreadable_body",route="hook"}`: 4})
}

// A busy sender adds new events to a message that it delivers again.
func TestXMLBatchLosesNoEvent(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: hook, path: /hook, preset: webhook, key_from: [{xml: //Notification/Id}]}
  - {name: hold, path: /hold, preset: webhook, key_from: [{xml: //Notification/Id}], on_unknown_outcome: hold}
  - {name: derive, path: /derive, preset: webhook, key_from: [{xml: //Notification/Id}], missing_header: derive}`)
	message := func(target string, ids ...string) harness.Request {
		events := "<Notification><Id>" + strings.Join(ids, "</Id></Notification><Notification><Id>") + "</Id></Notification>"
		return harness.Request{Target: target, Body: "<notifications>" + events + "</notifications>"}
	}

	p.Send(t, message("/hook", "1")).WantFresh(t, 200)
	p.Send(t, message("/hook", "1", "2")).WantFresh(t, 200)
	p.Send(t, gzipped("/hook", message("", "1", "3").Body)).WantFresh(t, 200)
	wantDuplicate(t, p.Send(t, message("/hook", "1")))
	p.AwaitMetrics(t, map[string]float64{`bypasses_total{reason="unreadable_body",route="hook"}`: 2})
	p.AwaitLog(t, "unreadable_body", "cannot be parsed", "several XML values")

	for _, target := range []string{"/hold", "/derive"} {
		p.Send(t, message(target, "1", "2")).WantRejected(t, 400, "invalid_key")
	}
	up.WantExecutions(t, 3)
}

func TestFingerprintKey(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), accept, `
  - {name: hash, path: /hash, preset: webhook, key_from: [{fingerprint: 1h}]}
  - {name: fallback, path: /fallback, preset: webhook, key_from: [{json: /id}, {fingerprint: 1h}]}`)
	for _, target := range []string{"/hash", "/fallback"} {
		for _, body := range []string{`[{"id":1}]`, `[{"id":1},{"id":2}]`, `<event id="1"/>`, `{"id":1}`} {
			p.Send(t, harness.Request{Target: target, Header: []string{jsonType, "Signature: a"}, Body: body}).WantFresh(t, 200)
			wantDuplicate(t, p.Send(t, harness.Request{Target: target, Header: []string{jsonType, "Signature: b"}, Body: body}))
		}
	}
	wantDuplicate(t, p.Send(t, harness.Request{Target: "/fallback", Body: `{"id":1,"attempt":2}`}))
	up.WantExecutions(t, 8)
}

func TestDaprRetry(t *testing.T) {
	t.Parallel()
	echo := func(w http.ResponseWriter, r *harness.UpstreamRequest) { _, _ = w.Write(r.Body) }
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), echo,
		`  - {name: dapr, path: /hook, preset: webhook, key_from: [{json: /id}], release_if: [{json: /status, equals: RETRY}]}`)
	req := harness.Request{Target: "/hook", Body: `{"id":1,"status":"RETRY"}`}
	p.Send(t, req).WantFresh(t, 200)
	req.Body = strings.Replace(req.Body, "RETRY", "SUCCESS", 1)
	p.Send(t, req).WantFresh(t, 200)
	wantDuplicate(t, p.Send(t, req))
	up.WantExecutions(t, 2)
}
