package lifecycle

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests features intended for upstreams that serve browsers.

// redirectTo returns a handler that responds with a 302 redirect to location.
func redirectTo(location string) harness.Handler {
	return func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Location", location)
		w.WriteHeader(http.StatusFound)
	}
}

func TestLoginRedirectReleasesKey(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: orders, path: /shop/orders, release_redirects: [/shop/login, /login]}
  - {name: payments, path: /shop/payments, release_redirects: [/shop/login], mode: observe}
  - {name: plain, path: /plain}`)
	executions := 0
	for location, releases := range map[string]bool{
		"/login": true, "login": true, "../login": true, "/shop/../login?next=%2Fpay#form": true, "https://id.example/login?client=1": true,
		"//id.example/login": true, "/login;jsessionid=2586": true, "?again": false, "": false,
		"/": false, "/login/": false, "/Login": false, "/login2": false, "/orders/login": false, "/thanks?to=/login": false, "/login%": false,
	} {
		up.SetHandler(redirectTo(location))
		req := harness.Request{Target: "/shop/orders", Key: harness.NewKey()}
		first := p.Send(t, req).WantFresh(t, 302)
		executions++
		if !releases {
			up.SetHandler(harness.Created)
			p.Send(t, req).WantReplayOf(t, first)
		} else {
			p.Send(t, req).WantFresh(t, 302)
			up.SetHandler(harness.Created)
			p.SendAndReplay(t, req, 201)
			executions += 2
		}
		up.WantExecutions(t, executions)
	}
	up.SetHandler(redirectTo("/login"))
	p.SendAndReplay(t, harness.Request{Target: "/plain", Key: harness.NewKey()}, 302)
	observed := harness.Request{Target: "/shop/payments", Key: harness.NewKey()}
	p.Send(t, observed).WantFresh(t, 302)
	p.AwaitObserved(t, "executed", 1)
	up.SetHandler(redirectTo("login"))
	observed.Key = harness.NewKey()
	p.Send(t, observed).WantFresh(t, 302)
	p.AwaitObserved(t, "released", 1)
}

// TestFrontControllerRouting verifies that routes can match on a query parameter, form field, or
// header. Applications that serve every action from a single path need such routes.
func TestFrontControllerRouting(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: confirm, path: /index.php, query: {route: checkout/confirm}, max_request_body: 1KiB}
  - {name: soap, path: /soap, headers: {SOAPAction: "urn:shop#pay"}}
  - &clicks {name: buy, path: /clicks, query: {do: buy}, missing_header: derive, key_from: [{fingerprint: 1m}], fingerprint: {parts: [method, path], headers: [Cookie]}}
  - {<<: *clicks, name: sell, query: {do: sell}}`)
	withHeader := func(r harness.Request, header ...string) harness.Request {
		r.Header = append(r.Header, header...)
		return r
	}
	executions := 0
	for _, req := range []harness.Request{
		{Target: "/index.php?route=checkout/confirm"},
		{Target: "/index.php?a=b&ro%75te=checkout%2Fconfirm&c"},
		{Target: "/index.php?Route=Checkout/Confirm"},
		{Target: "/index.php?route=cart/add&route=checkout/confirm"},
		{Target: "/index.php?route=checkout/confirm&route=cart/add"},
		{Target: "/index.php?a=b;route=checkout/confirm;c=d"},
		harness.FormRequest("/index.php", "a=b&route=checkout%2Fconfirm"),
		harness.FormRequest("/index.php?route=cart/add", "route=checkout/confirm"),
		harness.MultipartRequest(t, "/index.php", "photo@a.png=\x00\xff", "route=checkout/confirm"),
		withHeader(harness.Request{Target: "/index.php", Body: "route=checkout/confirm"}, "Content-Type: application/x-www-form-urlencoded, charset=utf-8"),
		withHeader(harness.Request{Target: "/index.php", Body: "------=_Part_1\r\nContent-Disposition: form-data; name=route\r\n\r\ncheckout/confirm\r\n------=_Part_1--"}, "Content-Type: multipart/form-data; boundary=----=_Part_1"),
		withHeader(harness.Request{Target: "/soap"}, "SOAPAction: urn:shop#pay"),
		withHeader(harness.Request{Target: "/soap"}, `soapaction: "urn:shop#pay"`),
		withHeader(harness.Request{Target: "/soap"}, `Content-Type: application/soap+xml; charset=utf-8; action="urn:shop#pay"`),
	} {
		p.Send(t, req).WantRejected(t, 400, "missing_key")
		req.Key = harness.NewKey()
		p.SendAndReplay(t, req, 201)
		executions++
		up.WantExecutions(t, executions)
		if got := up.Last(t); string(got.Body) != req.Body || got.Target != req.Target {
			t.Errorf("upstream got %s with body %q, want %s with %q", got.Target, got.Body, req.Target, req.Body)
		}
	}
	for _, target := range []string{"/clicks?do=buy", "/clicks?do=sell"} { // same fingerprint, different routes
		p.SendAndReplay(t, harness.Request{Target: target, Header: []string{"Cookie: session=1"}}, 201)
		executions++
	}
	// exceeds the rule's max_request_body
	large := harness.FormRequest("/index.php?route=photo/add", "photo="+strings.Repeat("x", 300_000))
	chunked := withHeader(harness.Request{Target: "/index.php", Unframed: true, Body: "5\r\nroute\r\n5\r\n=cart\r\n0\r\n\r\n"}, "Transfer-Encoding: chunked", "Content-Type: application/x-www-form-urlencoded")
	for _, req := range []harness.Request{
		{Target: "/index.php"},
		{Target: "/index.php?route=cart/add"},
		{Target: "/index.php?route=checkout/confirmed&x=checkout/confirm"},
		withHeader(harness.Request{Target: "/index.php", Body: "route=checkout/confirm"}, "Content-Type: text/plain"),
		{Target: "/other.php?route=checkout/confirm"},
		large, chunked,
		{Target: "/soap"},
		withHeader(harness.Request{Target: "/soap"}, `SOAPAction: "urn:shop#basket"`),
	} {
		for range 2 {
			p.Send(t, req).WantFresh(t, 201)
			executions++
		}
		up.WantExecutions(t, executions)
		if got := string(up.Last(t).Body); got != req.Body && got != "route=cart" {
			t.Errorf("upstream got %d bytes, want the original %d", len(got), len(req.Body))
		}
	}
}

// TestBrowsersGetHTMLErrors verifies that browser navigations get errors as HTML and API clients
// get them as JSON. The status and headers are the same, except for Content-Type and
// Content-Length.
func TestBrowsersGetHTMLErrors(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "0123456789abcdef"}
	running := p.SendAsync(req)
	g.AwaitArrival(t)
	problem := p.Send(t, req)
	problem.WantRejected(t, 409, "in_progress")
	for accept, isPage := range map[string]bool{
		"text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8": true, // a browser on a plain-HTTP origin
		"text/html\r\nSec-Fetch-Mode: navigate":                           true,
		"text/html,application/xhtml+xml\r\nSec-Fetch-Mode: cors":         false, // sent by a browser's fetch API
		"text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2":            false, // sent by Java's HttpURLConnection
		"application/json, text/html":                                     false,
		"*/*":                                                             false,
	} {
		req.Header = []string{"Accept: " + accept}
		res := p.Send(t, req)
		if !isPage {
			res.WantEqual(t, problem, "Date", "Retry-After-Ms", "Retry-After")
			continue
		}
		text := string(res.Body)
		if res.Get("Content-Type") != "text/html; charset=utf-8" || res.Get("Vary") != "Accept, Sec-Fetch-Mode" || !strings.Contains(text, "<h1>Your request is being processed</h1>\n<p>Please wait a moment and reload this page. Do not start a new request.</p>") {
			t.Errorf("got\n%s\nwant the HTML page for in_progress", res)
		}
		res.Body = problem.Body
		res.WantEqual(t, problem, "Date", "Retry-After-Ms", "Retry-After", "Content-Type", "Content-Length")
		res.WantNoSecrets(t)
	}
	g.Open()
	running.Wait(t)
	up.WantExecutions(t, 1)

	up.SetHandler(harness.DropConnection())
	for method, wantText := range map[string]string{"GET": "Please wait a moment and reload this page.", "POST": "before submitting it again."} {
		if res := p.Send(t, harness.Request{Method: method, Target: "/free", Header: []string{"Sec-Fetch-Mode: navigate"}}); res.Status != 502 || !strings.Contains(string(res.Body), wantText) {
			t.Errorf("%s: got\n%s\nwant a 502 page containing %q", method, res, wantText)
		}
	}
}
