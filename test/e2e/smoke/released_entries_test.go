package smoke

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// The snapshots in testdata were written with the routes and requests in this file. Add new ones
// freely, but don't change how an existing one builds its key.

// century is the lifetime of every key, because PostgreSQL and the file store save the time at
// which a key expires.
const century = 100 * 365 * 24 * time.Hour

var releasedRoutes = strings.NewReplacer(
	"FOREVER", fmt.Sprintf("ttl: %v", century),
	"CENTURY", century.String(),
	"DERIVED", "header_name: [], missing_header: derive",
).Replace(`
  - {name: payments, path: /pay, FOREVER, unknown_ttl: CENTURY, identity_header: X-Account, max_response_body: 2MiB,
     reference: {json: /order}, error_if: [{json: /error}]}
  - {name: tenants, path: "/shops/{shop}/pay", FOREVER, version: "2", tenant_header: X-Tenant, scope_by_path: true}
  - {name: json, path: /json, FOREVER, scope_by_route: true, DERIVED, key_from: [{json: /order/id}], fingerprint: {body: json}}
  - {name: form, path: /form, FOREVER, scope_by_route: true, DERIVED, key_from: [{form: order}]}
  - {name: xml, path: /xml, FOREVER, scope_by_route: true, DERIVED, key_from: [{xml: //Pay/Order}], fingerprint: {body: xml}}
  - {name: combined, path: /combined, FOREVER, scope_by_route: true, DERIVED, key_from: [{all: [{header: X-Shop}, {query: order}]}]}
  - {name: webhook, path: /webhook, FOREVER, preset: webhook, key_from: [{json: /id}]}
  - {name: checkout, path: /checkout, FOREVER, preset: form, key_from: [{fingerprint: CENTURY}], identity: {from: [{cookie: session}]}}
  - {name: login, path: /login, FOREVER, preset: form, key_from: [{fingerprint: CENTURY}], identity: {from: [{form: token}]}}
  - {name: hops, path: /hops/, FOREVER, scope_by_route: true}
  - {name: signup, path: /signup, FOREVER, scope_by_route: true}`)

const jsonType = "Content-Type: application/json; charset=utf-8"

// A releasedEntry is a request whose response is recorded in the snapshots.
type releasedEntry struct {
	name       string
	request    harness.Request
	respond    harness.Handler
	statusOnly bool // the route records only the status
	guessable  bool // a stranger could send the request, so its replay has no cookies
	// large means that the body is stored in parts, which takes over 1 MiB. Gzip can't shrink
	// encrypted parts, so only test/integration/compat covers those.
	large bool
	// strangers holds header lines. With any one of them in place of its own, the request must be
	// rejected, because the record describes its sender.
	strangers []string
}

// withHeader returns the entry's request with line in place of the header of the same name.
func (e releasedEntry) withHeader(line string) harness.Request {
	name, _, _ := strings.Cut(line, ":")
	req := e.request
	req.Header = slices.DeleteFunc(slices.Clone(req.Header), func(h string) bool { return strings.HasPrefix(h, name+":") })
	req.Header = append(req.Header, line)
	return req
}

// wantReplay checks that got is the same as the replay that the snapshot's writer sent.
func (e releasedEntry) wantReplay(t *testing.T, got, want *harness.Response) {
	t.Helper()
	switch {
	case e.statusOnly:
		got.WantEqual(t, want, "Date") // not recorded
	case e.guessable:
		got.WantEqual(t, want, "Set-Cookie")
		if cookie := got.Get("Set-Cookie"); cookie != "" {
			t.Errorf("got Set-Cookie %q, want none", cookie)
		}
	default:
		got.WantEqual(t, want)
	}
}

// releasedEntries returns every kind of record, in the order in which the requests must be sent.
func releasedEntries() []releasedEntry {
	const (
		formType = "Content-Type: application/x-www-form-urlencoded"
		uuid     = "8e03978e-40d5-43e8-bc93-6894a57f9324"
		session  = "session=0123456789abcdef"
		soap     = `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>` +
			`<Pay xmlns="urn:shop" currency="EUR"><Order>1004</Order><Amount>5</Amount></Pay></s:Body></s:Envelope>`
		multipart = "--b\r\nContent-Disposition: form-data; name=\"order\"\r\n\r\n1003\r\n" +
			"--b\r\nContent-Disposition: form-data; name=\"receipt\"; filename=\"a.txt\"\r\n\r\npaid\r\n--b--\r\n"
	)
	post := func(target, key, body string, header ...string) harness.Request {
		return harness.Request{Target: target, Key: key, Body: body, Header: header}
	}
	return []releasedEntry{
		// Each kind of key.
		{
			name: "header key", request: payment("header"),
			respond: reply(201, `{"paid":1}`, jsonType, "Cache-Control: no-store", "Location: /pay/1", "X-Tag: b", "X-Tag: a", "X-Empty: "),
		},
		{name: "scoped header key", request: post("/shops/7/pay", "order-1000", "5 EUR", "X-Tenant: acme"), respond: reply(201, harness.AllBytes())},
		{name: "JSON key", request: post("/json", "", `{"order": {"id": 1001}, "amount": 5.0}`, jsonType), respond: reply(200, `{"paid":1001}`, jsonType)},
		{name: "form key", request: post("/form", "", "order=1002&note=a+b&amount=5", formType), respond: reply(303, "", "Location: /orders/1002")},
		{name: "multipart key", request: post("/form", "", multipart, "Content-Type: multipart/form-data; boundary=b"), respond: reply(204, "")},
		{name: "XML key", request: post("/xml", "", soap, "Content-Type: text/xml", `SOAPAction: "Pay"`), respond: reply(200, "<Paid/>", "Content-Type: text/xml")},
		{name: "combined key", request: post("/combined?order=1005", "", "5 EUR", "X-Shop: 7"), respond: reply(201, "paid 1005")},
		{name: "webhook key", request: post("/webhook", "", `{"id":"evt_1"}`, jsonType), respond: reply(202, "handled"), statusOnly: true},
		{
			name: "fingerprint key", request: post("/checkout?step=2", "", "item=7&count=2", formType, "Cookie: "+session),
			respond: reply(303, "", "Location: /thanks", "Set-Cookie: session=fedcba9876543210; HttpOnly"),
		},

		// Recorded errors, which keep their references.
		{name: "client error", request: payment("declined"), respond: reply(402, `{"declined":true}`, jsonType)},
		{name: "server error", request: payment("server-error"), respond: reply(500, "failed")},
		{name: "error in a 200", request: payment("error-if"), respond: reply(200, `{"error":"failed"}`, jsonType)},

		// A redirect chain, whose hops share a key.
		{name: "first hop", request: post("/hops/1", "order-1006", "5 EUR"), respond: reply(307, "", "Location: /hops/2")},
		{name: "second hop", request: post("/hops/2", "order-1006", "5 EUR"), respond: reply(308, "", "Location: /hops/3")},
		{name: "last hop", request: post("/hops/3", "order-1006", "5 EUR"), respond: reply(201, "paid 1006")},

		// Cookies on a route without an identity, where a new session needs a random key.
		{
			name: "new session", request: post("/signup", uuid, "name=ann", formType, "Cookie: _ga=1"),
			respond: reply(201, "welcome", "Set-Cookie: "+session+"; Path=/; HttpOnly", "Set-Cookie: theme=light"),
		},
		{
			name: "ordinary cookie", request: post("/signup", "order-1007", "theme=dark", formType, "Cookie: theme=light"),
			respond: reply(200, "saved", "Set-Cookie: theme=dark; Path=/"), guessable: true,
		},

		// Keys that can be guessed, whose records have digests of the host and the login.
		{
			name: "sender", respond: reply(201, "paid 1008"),
			request: post("/signup", "order-1008", "5 EUR",
				"X-Forwarded-Host: shop.example", "Origin: https://shop.example", "X-Api-Key: k1", "Cookie: "+session),
			strangers: []string{"X-Forwarded-Host: other.example", "X-Api-Key: k2"},
		},
		{
			name: "sender with a session", respond: reply(201, "paid 1009"),
			request:   post("/signup", "order-1009", "5 EUR", "X-Forwarded-Host: shop.example", "Cookie: _ga=1; "+session),
			strangers: []string{"X-Forwarded-Host: other.example", "Cookie: _ga=1; session=fedcba9876543210"},
		},

		// Cookies on a route that identifies clients only by a form's token.
		{
			name: "same cookies", request: post("/login", "", "token=t2&theme=dark", formType, "Cookie: _ga=1; theme=light"),
			respond: reply(200, "saved", "Set-Cookie: theme=dark; Path=/"),
		},
		{
			name: "replaced session", request: post("/login", "", "token=t1&name=ann", formType, "Cookie: _ga=1; "+session),
			respond: reply(303, "", "Location: /home", "Set-Cookie: session=fedcba9876543210; HttpOnly"),
		},

		// Each way of storing a body.
		{name: "compressible", request: payment("compressible"), respond: reply(201, strings.Repeat("paid", 1000))},
		{name: "short stream", request: payment("short-stream"), respond: stream(3)},
		{name: "stream in parts", request: payment("long-stream"), respond: stream(1100), large: true},
		{name: "large body in parts", request: payment("large"), respond: reply(201, strings.Repeat("paid", 300_000)), large: true},
	}
}

// payment returns a request for the route "payments", with order as its reference.
func payment(order string) harness.Request {
	return harness.Request{
		Target: "/pay?b=2&a=1", Key: "key-" + order, Body: fmt.Sprintf(`{"order":%q}`, order),
		Header: []string{jsonType, "X-Account: acme", "Authorization: Bearer 1"},
	}
}

// reply returns a handler that responds with the given status, body, and "Name: value" lines.
func reply(status int, body string, header ...string) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		for _, line := range header {
			name, value, _ := strings.Cut(line, ": ")
			w.Header().Add(name, value)
		}
		harness.Text(status, body)(w, r)
	}
}

// stream returns a handler that responds with n Server-Sent Events of about 1 kB, and a trailer.
func stream(n int) harness.Handler {
	return func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("Trailer", "X-Events")
		for i := range n {
			fmt.Fprintf(w, "id: %d\ndata: %s\n\n", i/100, strings.Repeat("paid", 249))
		}
		w.Header().Set("X-Events", fmt.Sprint(n))
	}
}
