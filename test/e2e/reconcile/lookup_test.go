package reconcile

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

func TestFoundItemIsRecordedAndReplayed(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, store harness.Store) {
		s, p := start(t, store, route(lookupByQuery))
		pay := s.newPayment().loseResponse(t, p)
		first := pay.wantRecovered(t, p.Send(t, pay.Request))
		p.Send(t, pay.Request).WantReplayOf(t, first)
		p.AwaitMetrics(t, map[string]float64{reconciliations("found"): 1})
		p.AwaitLog(t, `"reconcile":"found"`, pay.hash, pay.ref)

		pay.Body += " "
		p.Send(t, pay.Request).WantRejected(t, 422, "key_reuse")
		pay.wantLookups(t, 1)
		pay.wantExecutions(t, 1)
	})
}

func TestItemShapes(t *testing.T) {
	t.Parallel()
	const item = `{"id":{"ref":9007199254740993}, "n":1.50}` // a float64 cannot represent this reference
	for name, c := range map[string]struct{ items, body string }{
		"object":        {`""`, item + "\n"},
		"array":         {`""`, "[" + item + "]"},
		"nested object": {"/a/b", `{"a":{"b":` + item + `}}`},
		"among others":  {"/data", `{"data":[{"id":{"ref":9007199254740992}}, null, ` + item + `, {}]}`},
	} {
		t.Run(name, func(t *testing.T) {
			s, p := start(t, harness.MemoryStore(), route(`url: "/pay/{reference}", match: /id/ref, items: `+c.items))
			pay := s.newPayment()
			pay.Body = `{"ref":9007199254740993}`
			pay.loseResponse(t, p).onLookup(harness.Text(200, c.body))
			if res := p.Send(t, pay.Request); res.Status != 200 || string(res.Body) != item {
				t.Fatalf("want the unaltered item with the default status; the response:\n%s", res)
			}
			if got := pay.seenLookups()[0].Target; got != "/pay/9007199254740993" {
				t.Errorf("looked up %s", got)
			}
			pay.wantExecutions(t, 1)
		})
	}
}

func withHeader(name, value string, h harness.Handler) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set(name, value)
		h(w, r)
	}
}

func TestNoLookupResultForwardsRequestTwice(t *testing.T) {
	t.Parallel()
	const item = `{"state":"paid","ref":"order"}`
	answers := map[string]harness.Handler{
		"empty array":        emptyList,
		"declined":           harness.Text(200, `{"data":[{"state":"declined","ref":"order"}]}`),
		"404":                harness.Text(404, `{"data":[]}`),
		"401":                harness.Text(401, `{"data":[]}`),
		"500 with the item":  harness.Text(500, `{"data":[`+item+`]}`),
		"204":                harness.Text(204, ""),
		"206":                harness.Text(206, `{"data":[]}`),
		"redirect":           withHeader("Location", "/elsewhere", harness.Text(302, "")),
		"cached":             withHeader("Age", "30", emptyList),
		"dropped connection": harness.DropConnection(),
		"truncated":          harness.Hijack("HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{\"data\":[]}"),
		"too large":          harness.Text(200, `{"data":[]}`+strings.Repeat(" ", harness.MiB)),
		"empty body":         harness.Text(200, ""),
		"HTML":               harness.Text(200, "<p>Log in</p>"),
		"incomplete JSON":    harness.Text(200, `{"data":[]`),
		"two documents":      harness.Text(200, `{"data":[]} {"data":[`+item+`]}`),
		"repeated member":    harness.Text(200, `{"data":[],"data":[`+item+`]}`),
		"null":               harness.Text(200, `{"data":null}`),
		"empty object":       harness.Text(200, `{"data":{}}`),
		"array elsewhere":    harness.Text(200, `[]`),
		"other items only":   harness.Text(200, `{"data":[{"ref":"order-2"},{"ref":"ORDER"},{"id":"order"}]}`),
		"several matches":    harness.Text(200, `{"data":[`+item+`,`+item+`]}`),
	}
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery+", "+donePaid, "on_store_failure: pass-through"))
	// not even a lookup that is known to work proves absence
	p.Send(t, s.newPayment().Request).WantFresh(t, 201)
	p.AwaitMetrics(t, map[string]float64{checks("payments", "found"): 1})
	conclusive := []string{"404", "empty array", "cached", "empty object", "other items only", "declined"}
	wantRejection := func(t *testing.T, answer string, res *harness.Response) {
		t.Helper()
		if slices.Contains(conclusive, answer) {
			wantHeld(t, res, true)
		} else {
			wantUnanswered(t, res)
		}
	}
	var names []string
	var ran, lost []*payment
	for name, answer := range answers {
		names = append(names, name)
		ran, lost = append(ran, s.newPayment().withReference("order").loseResponse(t, p)), append(lost, s.newPayment().withReference("order").loseRequest(t, p))
		t.Run(name, func(t *testing.T) {
			for _, pay := range []*payment{ran[len(ran)-1], lost[len(lost)-1]} {
				pay.onLookup(answer)
				wantRejection(t, name, p.Send(t, pay.Request))
			}
		})
	}
	const absent, notDone = 5, 1 // of the conclusive answers, only "declined" is not done
	p.AwaitMetrics(t, map[string]float64{
		reconciliations("absent"): 2 * absent, reconciliations("not_done"): 2 * notDone,
		reconciliations("inconclusive"): float64(2 * (len(answers) - absent - notDone)),
	})
	for i, pay := range ran {
		wantRejection(t, names[i], lost[i].retry(t, p))
		lost[i].wantOnlyOriginal(t)
		pay.onLookup(pay.list)
		pay.wantRecovered(t, pay.retryPastConflict(t, p))
		pay.wantOnlyOriginal(t)
	}
	for _, r := range s.Requests() {
		if r.Target == "/elsewhere" {
			t.Error("the lookup followed a redirect")
		}
	}
}

func TestLookupTimesOut(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment().loseResponse(t, p)
	pay.onLookup(harness.TwoEvents("application/json", harness.NewGate(t))) // the body never ends
	wantUnanswered(t, p.Send(t, pay.Request))
	pay.onLookup(pay.list)
	pay.wantRecovered(t, pay.retryPastConflict(t, p))
}

func TestItemAboveMaxResponseBodyIsNotStored(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, "max_response_body: 1KiB"))
	pay := s.newPayment().loseResponse(t, p)
	pay.onLookup(harness.Text(200, `{"data":{"ref":"`+pay.ref+`","note":"`+strings.Repeat("x", 2000)+`"}}`))
	for range 2 {
		if res := p.Send(t, pay.Request); harness.ParseProblem(res).Code != "response_not_stored" {
			t.Fatalf("want response_not_stored; the response:\n%s", res)
		}
	}
	pay.wantLookups(t, 1)
	pay.wantExecutions(t, 1)
}

func TestLookupHeaders(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment("Authorization: Bearer "+harness.APIKey, "Cookie: session=old").loseResponse(t, p)
	dropped := []string{
		"X-Original-Url", "X_Original_Url", "X.Original.Url", "X~Rewrite+Url", "X-Rewrite-Url", "X-Forwarded-Uri", "X-Original-Method", "If-None-Match",
		"If-Modified-Since", "If-Match", "If-Range", "Range", "Prefer", "Content-Language", "Keep-Alive",
	}
	pay.Header[1] = "Cookie: session=new"
	pay.Header = append(pay.Header, "Cache-Control: max-stale", "Accept-Encoding: br", "X-Forwarded-Host: evil.test", "X.Trace: 1")
	for _, name := range dropped {
		pay.Header = append(pay.Header, name+": x")
	}
	pay.wantRecovered(t, p.Send(t, pay.Request))

	lookup := pay.seenLookups()[0]
	for _, name := range append(dropped, "Idempotency-Key", "Content-Length") {
		if lookup.Header.Get(name) != "" {
			t.Errorf("the lookup has the header %s", name)
		}
	}
	for name, want := range map[string]string{
		"Authorization": "Bearer " + harness.APIKey, "Cookie": "session=new",
		"Cache-Control": "no-cache, no-store", "Accept-Encoding": "identity", "X.Trace": "1",
	} {
		if got := lookup.Header.Get(name); got != want {
			t.Errorf("the lookup has %s %q, want %q", name, got, want)
		}
	}
	if want := s.Requests()[0].Host; lookup.Host != want || len(lookup.Body) > 0 {
		t.Errorf("the lookup has the host %q and the body %q, want %q and no body", lookup.Host, lookup.Body, want)
	}
}

func TestReferenceIsEscapedForItsPosition(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery)+`
  - {name: shops, path: "/shops/{shop}/pay", methods: [POST], reference: {json: /ref}, on_unknown_outcome: reconcile,
     reconcile: {url: "/shops/{shop}/pay/{reference}", match: /ref, status: 201, items: /data}}`)
	for _, c := range []struct{ target, ref, lookup string }{
		{"/pay", "a&ref=b#c", "/pay?ref=a%26ref%3Db%23c"},
		{"/pay", "a+b c;%41", "/pay?ref=a%2Bb%20c%3B%2541"},
		{"/pay", "../é{shop}", "/pay?ref=..%2F%C3%A9%7Bshop%7D"},
		{"/shops/a%20b/pay", "x?y;z", "/shops/a%20b/pay/x%3Fy%3Bz"},
		{"/shops/a/pay", "%2e%2e", "/shops/a/pay/%252e%252e"},
		{"/shops/a/pay", ".", ""},
		{"/shops/a/pay", "..", ""},
		{"/shops/a/pay", "x/y", ""},
		{"/shops/a/pay", `..\y`, ""},
		{"/pay", "a\r\nX: y", ""},
		{"/pay", " padded", ""},
		{"/pay", strings.Repeat("x", 256), ""},
		{"/pay", "", ""},
	} {
		pay := s.newPayment().withReference(c.ref)
		pay.Target = c.target
		pay.loseResponse(t, p).onLookup(harness.Text(200, `{"data":`+pay.item()+`}`))
		res := p.Send(t, pay.Request)
		if c.lookup == "" {
			wantHeld(t, res, false)
			pay.wantLookups(t, 0)
			pay.wantExecutions(t, 1)
			continue
		}
		pay.wantRecovered(t, res)
		if got := pay.seenLookups()[0].Target; got != c.lookup {
			t.Errorf("reference %q: looked up %s, want %s", c.ref, got, c.lookup)
		}
	}
}

func TestLookupUsesStoredReference(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, "fingerprint: {parts: [method, path]}"))
	pay := s.newPayment().loseResponse(t, p)
	pay.Body = `{"ref":"other"}`
	pay.wantRecovered(t, p.Send(t, pay.Request))
}

func TestOnlyMatchingRetryCausesLookup(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment("Authorization: alice").loseResponse(t, p)
	otherBody, otherUser := pay.Request, pay.Request
	otherBody.Body = strings.Replace(pay.Body, "5", "6", 1)
	otherUser.Header = []string{"Authorization: mallory", pay.Header[1]}
	wantHeld(t, p.Send(t, otherBody), false)
	wantHeld(t, p.Send(t, otherUser), false)
	for _, change := range [][2]string{{"name: payments", "name: renamed"}, {"json: /ref", "json: /amount"}} {
		reload(t, p, strings.Replace(route(lookupByQuery), change[0], change[1], 1))
		wantHeld(t, p.Send(t, pay.Request), false)
	}
	pay.wantLookups(t, 0)

	reload(t, p, route(lookupByQuery))
	pay.wantRecovered(t, p.Send(t, pay.Request))
	if res := p.Send(t, otherUser); res.Status < 400 {
		t.Errorf("the recovered response was replayed to other credentials:\n%s", res)
	}
}

func TestReplayAuthPrecedesLookup(t *testing.T) {
	t.Parallel()
	auth := harness.NewUpstream(t, harness.Text(403, ""))
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, `replay_auth: {timeout: 30s, url: "`+auth.URL+`"}`))
	pay := s.newPayment().loseResponse(t, p)
	if res := p.Send(t, pay.Request); res.Status != 403 {
		t.Fatalf("want 403; the response:\n%s", res)
	}
	pay.wantLookups(t, 0)
	auth.SetHandler(harness.Text(200, ""))
	pay.wantRecovered(t, p.Send(t, pay.Request))
}

func TestAtMostOneLookupPerSecondAndKey(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay, other := s.newPayment().loseRequest(t, p), s.newPayment().loseResponse(t, p)
	began := time.Now()
	for range 3 {
		wantHeld(t, pay.retry(t, p), true)
	}
	if got, elapsed := len(pay.seenLookups()), time.Since(began); got > 1+int(elapsed/time.Second) {
		t.Errorf("%d lookups in %v", got, elapsed)
	}
	other.wantRecovered(t, p.Send(t, other.Request))
}

func TestNoLookupDuringPause(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment().loseResponse(t, p)
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/pause?for=4m", ""), 200, "")
	wantUnanswered(t, p.Send(t, pay.Request))
	pay.wantLookups(t, 0)
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/resume", ""), 200, "")
	pay.wantRecovered(t, p.Send(t, pay.Request))
}

func TestRecoveredResponseIsStatusOnly(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, "record_response: status"))
	pay := s.newPayment().loseResponse(t, p)
	for range 2 {
		if res := pay.retryPastConflict(t, p); res.Status != 201 || res.Get(reconciled) != "true" || len(res.Body) > 0 {
			t.Errorf("want a recovered 201 without a body; the response:\n%s", res)
		}
	}
	pay.wantExecutions(t, 1)
}
