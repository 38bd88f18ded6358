package reconcile

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// wantText checks that JSON text contains each of the strings, ignoring whitespace.
func wantText(t *testing.T, text string, want ...string) {
	t.Helper()
	for _, s := range want {
		if !strings.Contains(strings.Join(strings.Fields(text), ""), s) {
			t.Errorf("want %s in:\n%s", s, text)
		}
	}
}

func wantNoText(t *testing.T, text string, unwanted ...string) {
	t.Helper()
	for _, s := range unwanted {
		if strings.Contains(text, s) {
			t.Errorf("found %q in:\n%q", s, text)
		}
	}
}

// The harness checks that the key, the query string, and the credentials appear in neither place.
func TestClaimAndLogIdentifyRequest(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, store harness.Store) {
		const trace = "4bf92f3577b34da6a3ce929d0e0e4736"
		s, p := start(t, store, `  - {name: payments, path: "/pay/{id}", reference: {json: /ref}}`)
		pay := s.newPayment("X-Request-Id: req-7", "Authorization: Bearer "+harness.APIKey, "Traceparent: 00-"+trace+"-00f067aa0ba902b7-01")
		pay.Target = "/pay/7?token=secret-in-the-query"
		fields := []string{`"method":"POST"`, `"path":"/pay/7"`, `"request_id":"req-7"`, `"reference":"order-1"`}

		gate := harness.NewGate(t)
		pay.onPost(pay.execute(harness.Gated(gate, harness.DropConnection())))
		pending := p.SendAsync(pay.Request)
		gate.AwaitArrival(t)
		hash := keyHash(t, p.Send(t, pay.Request))
		wantText(t, show(t, p, hash), fields...)
		gate.Open()
		pending.Wait(t).WantFresh(t, 502)
		wantText(t, show(t, p, hash), fields...)
		p.AwaitLog(t, append(fields, hash, `"status":502`, `"trace_id":"`+trace+`"`)...)
		wantHeld(t, p.Send(t, pay.Request), false)
		pay.wantLookups(t, 0)
		pay.wantExecutions(t, 1)
	})
}

// A replay never shows the metadata of a record, so this test reads the stored bytes.
func TestCompletedRecordsCarryNoMetadata(t *testing.T) {
	t.Parallel()
	for name, complete := range map[string]func(*testing.T, *harness.ControlledProxy, *payment){
		"executed": func(t *testing.T, p *harness.ControlledProxy, pay *payment) { p.Send(t, pay.Request).WantFresh(t, 201) },
		"recovered": func(t *testing.T, p *harness.ControlledProxy, pay *payment) {
			pay.loseResponse(t, p).retryPastConflict(t, p)
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := harness.RedisStore(t)
			s, p := start(t, store, route(lookupByQuery))
			complete(t, p, s.newPayment("X-Request-Id: req-7"))
			client := harness.SharedRedis(t).Client(t)
			keys := client.Keys(t.Context(), "*"+store.Prefix+"*"+p.ListKeys(t, "route=payments")[0].Hash+"*").Val()
			if len(keys) != 1 {
				t.Fatalf("found the Redis keys %q, want one", keys)
			}
			stored := client.Get(t.Context(), keys[0]).Val() + client.HGetAll(t.Context(), keys[0]).String()
			wantText(t, stored, "payments")
			wantNoText(t, stored, "req-7", "/pay", "POST", "json:/ref")
		})
	}
}

func TestRejectionsCarryKeyHash(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment().loseRequest(t, p)
	if got := keyHash(t, p.Send(t, pay.Request)); got != pay.hash || got != awaitUnknown(t, p).Hash {
		t.Errorf("key_hash %s is not the hash of the held key", got)
	}
	pay.Header = append(pay.Header, "Sec-Fetch-Mode: navigate", "Accept: text/html,application/xhtml+xml")
	wantText(t, string(p.Send(t, pay.Request).Body), "<html", pay.hash)

	done := s.newPayment()
	p.Send(t, done.Request).WantFresh(t, 201)
	done.Body += " "
	wantText(t, show(t, p, keyHash(t, p.Send(t, done.Request))), `"status":201`)
	done.Key = ""
	wantNoText(t, string(p.Send(t, done.Request).Body), "key_hash")
}

func TestUnusableReferenceIsCountedButNotRejected(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	for _, body := range []string{`{}`, `not JSON`, `{"ref":["a"]}`, `{"ref":"` + strings.Repeat("x", 5000) + `"}`, `{"ref":"\u001b[2J\u202e"}`} {
		pay := s.newPayment("X-Request-Id: " + strings.Repeat("y", 5000))
		pay.Body = body
		wantNoText(t, show(t, p, pay.loseResponse(t, p).hash)+p.Log.String(), strings.Repeat("x", 256), strings.Repeat("y", 256), `\u001b`, "\u202e")
		wantHeld(t, p.Send(t, pay.Request), false)
		pay.wantLookups(t, 0)
		pay.wantExecutions(t, 1)
	}
	p.AwaitMetrics(t, map[string]float64{
		`unusable_references_total{reason="missing",route="payments"}`: 3,
		`unusable_references_total{reason="inexact",route="payments"}`: 2,
	})
}

func TestSecretsInPathAreNotShown(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), `
  - {name: redacted, path: "/hooks/{token}", redact_path: true}
  - {name: keyed, path: "/keyed/{key}", missing_header: derive, key_from: [{path: key}]}`)
	const secret = "secret-in-the-path"
	p.AddSecrets(secret) // checked in the log and in every control API response
	for _, target := range []string{"/hooks/", "/keyed/"} {
		pay := s.newPayment()
		pay.Target = target + secret
		wantText(t, show(t, p, pay.loseResponse(t, p).hash), `"method":"POST"`)
	}
	p.Send(t, harness.Request{Target: "/hooks/" + secret}).WantRejected(t, 400, "missing_key")
}

// Each selector serves as both the key and the reference.
func TestSelectors(t *testing.T) {
	t.Parallel()
	for selector, request := range map[string]func(value string) harness.Request{
		"header: X-Order": func(v string) harness.Request {
			return harness.Request{Target: "/pay/1", Header: []string{"X-Order: " + v}}
		},
		"cookie: order": func(v string) harness.Request {
			return harness.Request{Target: "/pay/1", Header: []string{"Cookie: a=b; order=" + v}}
		},
		"query: order": func(v string) harness.Request { return harness.Request{Target: "/pay/1?order=" + v} },
		"form: order":  func(v string) harness.Request { return harness.FormRequest("/pay/1", "order="+v) },
		"json: /order": func(v string) harness.Request {
			return harness.Request{Target: "/pay/1", Body: `{"order":"` + v + `"}`}
		},
		"path: id": func(v string) harness.Request { return harness.Request{Target: "/pay/" + v} },
	} {
		t.Run(selector, func(t *testing.T) {
			t.Parallel()
			routes := route(lookupByQuery, "missing_header: derive, key_from: [{"+selector+"}]")
			s, p := start(t, harness.MemoryStore(), strings.NewReplacer("path: /pay", `path: "/pay/{id}"`, "json: /ref", selector).Replace(routes))
			for range 2 {
				pay := s.newPayment()
				r := request(pay.ref)
				r.Header = append(r.Header, pay.Header...)
				pay.Request = r
				wantText(t, show(t, p, pay.loseResponse(t, p).hash), `"reference":"`+pay.ref+`"`)
				pay.wantRecovered(t, p.Send(t, r))
			}
		})
	}
}
