package reconcile

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

const donePaid = "done_if: {json: /state, equals: paid}"

// inState answers a lookup with the payment's item in another state.
func (pay *payment) inState(state string) harness.Handler {
	return harness.Text(200, `{"data":[`+strings.Replace(pay.item(), "paid", state, 1)+`]}`)
}

func TestDoneIf(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery+", "+donePaid))
	pay := s.newPayment().loseResponse(t, p)
	for _, state := range []string{"pending", "declined"} {
		pay.onLookup(pay.inState(state))
		wantHeld(t, pay.retry(t, p), true)
	}
	p.AwaitMetrics(t, map[string]float64{reconciliations("not_done"): 2})
	pay.onLookup(pay.list)
	pay.wantRecovered(t, pay.retry(t, p))
}

func TestWrap(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery+", wrap: /issue, "+donePaid))
	pay := s.newPayment().loseResponse(t, p)
	first := p.Send(t, pay.Request)
	if want := `{"issue":` + pay.item() + `}`; first.Status != 201 || string(first.Body) != want {
		t.Fatalf("want 201 with the body %s; the response:\n%s", want, first)
	}
	p.Send(t, pay.Request).WantReplayOf(t, first)
	pay.wantExecutions(t, 1)
}

func TestNotFoundKeepsHoldingQuietly(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment().loseResponse(t, p)
	pay.onLookup(harness.Text(404, "no such payment"))
	wantHeld(t, p.Send(t, pay.Request), true)
	p.AwaitLog(t, `"reconcile":"absent"`, `"level":"info"`, pay.hash)
	pay.onLookup(pay.list)
	pay.wantRecovered(t, pay.retry(t, p))
}

func TestRetryAfterGrowsWithAge(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	began := time.Now()
	for _, answer := range []harness.Handler{emptyList, harness.Text(500, "")} {
		pay := s.newPayment().loseRequest(t, p)
		pay.onLookup(answer)
		harness.Eventually(t, "a Retry-After of 3 seconds", func() bool {
			seconds, _ := strconv.Atoi(pay.retry(t, p).Get("Retry-After"))
			if age := time.Since(began); seconds < 1 || seconds > 1+int(age.Seconds()) {
				t.Fatalf("got Retry-After %d after %v", seconds, age)
			}
			return seconds >= 3
		})
		pay.wantOnlyOriginal(t)
	}
}

// Without X-Shop, the service would answer for its default shop, which has a payment with the same
// reference.
func TestLookupKeepsHeadersThatArePartOfKey(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, "missing_header: derive, key_from: [{all: [{header: X-Shop}, {json: /ref}]}]"))
	pay := s.newPayment("X-Shop: north")
	pay.Key = ""
	pay.loseResponse(t, p).onLookup(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Header.Get("X-Shop") == "north" {
			pay.list(w, r)
		} else {
			pay.inState("paid in another shop")(w, r)
		}
	})
	pay.wantRecovered(t, p.Send(t, pay.Request))
}

func TestLookupKeepsJSONMediaType(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	for accept, want := range map[string]string{
		"application/vnd.shop.v2+json":          "application/vnd.shop.v2+json",
		"application/json; version=2, */*":      "application/json; version=2",
		`text/html, application/json;p="a,b"`:   `application/json;p="a,b"`,
		"application/xml, application/json-seq": "application/json",
	} {
		pay := s.newPayment("Accept: "+accept).loseResponse(t, p)
		pay.onLookup(withHeader("Content-Type", want, pay.list))
		res := p.Send(t, pay.Request)
		if got := pay.seenLookups()[0].Header.Get("Accept"); got != want || res.Status != 201 || res.Get("Content-Type") != want {
			t.Errorf("Accept %s: the lookup accepts %s, want %s there and in the response:\n%s", accept, got, want, res)
		}
		pay.wantExecutions(t, 1)
	}
}

func TestRecoveredResponseHasCORSHeadersOfLookup(t *testing.T) {
	t.Parallel()
	const origin, allow, credentials = "https://shop.test", "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials"
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery))
	pay := s.newPayment("Origin: "+origin).loseResponse(t, p)
	pay.onLookup(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set(allow, r.Header.Get("Origin"))
		w.Header().Set(credentials, "true")
		w.Header().Set("Etag", `"of the list"`)
		pay.list(w, r)
	})
	for range 2 {
		if res := pay.wantRecovered(t, p.Send(t, pay.Request)); res.Get(allow) != origin || res.Get(credentials) != "true" || res.Get("Etag") != "" {
			t.Errorf("want only the lookup's CORS headers; the response:\n%s", res)
		}
	}
	pay.Header[0] = "Origin: https://other.test"
	if res := pay.wantRecovered(t, p.Send(t, pay.Request)); res.Get(allow) != "" {
		t.Errorf("want no CORS headers for another origin; the response:\n%s", res)
	}
}

// The fingerprint covers neither the query nor the body, so a retry can omit an override.
func TestOverriddenMethodIsNotReconciled(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route(lookupByQuery, "fingerprint: {parts: [method, path]}"))
	for name, override := range map[string]func(*payment){
		"header":  func(pay *payment) { pay.Header = append(pay.Header, "X-HTTP-Method-Override: DELETE") },
		"query":   func(pay *payment) { pay.Target = "/pay?_method=DELETE" },
		"escaped": func(pay *payment) { pay.Target = "/pay?%5Fmethod=DELETE" },
		"PHP":     func(pay *payment) { pay.Target = "/pay?.method=DELETE" },
		"body":    func(pay *payment) { pay.Body = fmt.Sprintf(`{"ref":%q,"_method":"DELETE"}`, pay.ref) },
	} {
		t.Run(name, func(t *testing.T) {
			pay := s.newPayment()
			plain := pay.Request
			override(pay)
			wantHeld(t, p.Send(t, pay.loseResponse(t, p).Request), false)
			wantHeld(t, p.Send(t, plain), false)
			pay.wantLookups(t, 0)
			pay.wantExecutions(t, 1)
		})
	}

	for _, name := range []string{"X_HTTP_Method_Override", "X.HTTP.Method.Override"} {
		disguised := s.newPayment(name + ": DELETE")
		p.Send(t, disguised.Request).WantRejected(t, 400, "bad_request")
		disguised.wantExecutions(t, 0)
	}

	ordinary := s.newPayment()
	ordinary.Target = "/pay?payment_method=card"
	ordinary.wantRecovered(t, ordinary.loseResponse(t, p).retry(t, p))
}

// Rails charges inv-1 for /charge/inv-1.json, so an item for inv-1.json belongs to another
// operation.
func TestInexactWildcardIsNotReconciled(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), `
  - {name: charge, path: "/charge/{id}", methods: [POST], reference: {path: id}, on_unknown_outcome: reconcile, reconcile: {`+lookupByQuery+`}}
  - {name: shop, path: "/shops/{shop}", methods: [POST], reference: {json: /ref}, on_unknown_outcome: reconcile,
     reconcile: {url: "/pay?shop={shop}&ref={reference}", items: /data, match: /ref, status: 201}}`)
	for _, c := range []struct {
		target, ref string
		exact       bool
	}{
		{"/charge/inv-1", "inv-1", true},
		{"/charge/inv-1.json", "inv-1.json", false},
		{"/charge/inv-1%2Ejson/", "inv-1.json", false},
		{"/charge/inv+1", "inv+1", false},
		{"/shops/north", "inv-1.json", true},
		{"/shops/north.json", "inv-1", false},
		{"/shops/north%2Feast", "inv-1", false},
	} {
		t.Run(c.target, func(t *testing.T) {
			pay := s.newPayment().withReference(c.ref)
			pay.Target = c.target
			res := p.Send(t, pay.loseResponse(t, p).Request)
			if c.exact {
				pay.wantRecovered(t, res)
				return
			}
			wantHeld(t, res, false)
			pay.wantLookups(t, 0)
			pay.wantExecutions(t, 1)
		})
	}
}
