package e2e

import (
	"net/http"
	"strings"
	"testing"
)

// These tests are about services that were made for browsers.

// sendsTo redirects to a location.
func sendsTo(location string) handler {
	return func(w http.ResponseWriter, _ *received) {
		w.Header().Set("Location", location)
		w.WriteHeader(http.StatusFound)
	}
}

func TestARedirectToTheLoginFreesTheKey(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: orders, path: /shop/orders, release_redirects: [/shop/login, /login]}
  - {name: payments, path: /shop/payments, release_redirects: [/shop/login], mode: observe}
  - {name: plain, path: /plain}`)
	seen := 0
	for location, frees := range map[string]bool{
		"/login": true, "login": true, "../login": true, "/shop/../login?next=%2Fpay#form": true, "https://id.example/login?client=1": true,
		"//id.example/login": true, "/login;jsessionid=2586": true, "?again": false, "": false,
		"/": false, "/login/": false, "/Login": false, "/login2": false, "/orders/login": false, "/thanks?to=/login": false, "/login%": false,
	} {
		up.responds(sendsTo(location))
		req := request{target: "/shop/orders", key: newKey()}
		first := p.send(t, req).fresh(t, 302)
		seen++
		if !frees {
			up.responds(created)
			p.send(t, req).replays(t, first)
		} else {
			p.send(t, req).fresh(t, 302)
			up.responds(created)
			p.twice(t, req, 201)
			seen += 2
		}
		up.saw(t, seen)
	}
	up.responds(sendsTo("/login"))
	p.twice(t, request{target: "/plain", key: newKey()}, 302)
	observed := request{target: "/shop/payments", key: newKey()}
	p.send(t, observed).fresh(t, 302)
	p.would(t, "executed", 1)
	up.responds(sendsTo("login"))
	observed.key = newKey()
	p.send(t, observed).fresh(t, 302)
	p.would(t, "released", 1)
}

// TestAFrontController has one path for everything: what is guarded depends on a parameter or a header.
func TestAFrontController(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, `
  - {name: confirm, path: /index.php, query: {route: checkout/confirm}, max_request_body: 1KiB}
  - {name: soap, path: /soap, headers: {SOAPAction: "urn:shop#pay"}}
  - &clicks {name: buy, path: /clicks, query: {do: buy}, missing_header: derive, key_from: [{fingerprint: 1m}], fingerprint: {parts: [method, path], headers: [Cookie]}}
  - {<<: *clicks, name: sell, query: {do: sell}}`)
	with := func(r request, header ...string) request {
		r.header = append(r.header, header...)
		return r
	}
	seen := 0
	for _, req := range []request{
		{target: "/index.php?route=checkout/confirm"},
		{target: "/index.php?a=b&ro%75te=checkout%2Fconfirm&c"},
		{target: "/index.php?Route=Checkout/Confirm"},
		{target: "/index.php?route=cart/add&route=checkout/confirm"},
		{target: "/index.php?route=checkout/confirm&route=cart/add"},
		{target: "/index.php?a=b;route=checkout/confirm;c=d"},
		encoded("/index.php", "a=b&route=checkout%2Fconfirm"),
		encoded("/index.php?route=cart/add", "route=checkout/confirm"),
		posted(t, "/index.php", "photo@a.png=\x00\xff", "route=checkout/confirm"),
		with(request{target: "/index.php", body: "route=checkout/confirm"}, "Content-Type: application/x-www-form-urlencoded, charset=utf-8"),
		with(request{target: "/index.php", body: "------=_Part_1\r\nContent-Disposition: form-data; name=route\r\n\r\ncheckout/confirm\r\n------=_Part_1--"}, "Content-Type: multipart/form-data; boundary=----=_Part_1"),
		with(request{target: "/soap"}, "SOAPAction: urn:shop#pay"),
		with(request{target: "/soap"}, `soapaction: "urn:shop#pay"`),
		with(request{target: "/soap"}, `Content-Type: application/soap+xml; charset=utf-8; action="urn:shop#pay"`),
	} {
		p.send(t, req).refused(t, 400, "missing_key")
		req.key = newKey()
		p.twice(t, req, 201)
		seen++
		up.saw(t, seen)
		if got := up.last(t); string(got.body) != req.body || got.target != req.target {
			t.Errorf("the upstream got %s with %q", got.target, got.body)
		}
	}
	for _, target := range []string{"/clicks?do=buy", "/clicks?do=sell"} { // nothing else tells the two apart
		p.twice(t, request{target: target, header: []string{"Cookie: session=1"}}, 201)
		seen++
	}
	large := encoded("/index.php?route=photo/add", "photo="+strings.Repeat("x", 300_000)) // larger than the rule and than what is searched
	chunked := with(request{target: "/index.php", unframed: true, body: "5\r\nroute\r\n5\r\n=cart\r\n0\r\n\r\n"}, "Transfer-Encoding: chunked", "Content-Type: application/x-www-form-urlencoded")
	for _, req := range []request{
		{target: "/index.php"},
		{target: "/index.php?route=cart/add"},
		{target: "/index.php?route=checkout/confirmed&x=checkout/confirm"},
		with(request{target: "/index.php", body: "route=checkout/confirm"}, "Content-Type: text/plain"),
		{target: "/other.php?route=checkout/confirm"},
		large, chunked,
		{target: "/soap"},
		with(request{target: "/soap"}, `SOAPAction: "urn:shop#basket"`),
	} {
		for range 2 {
			p.send(t, req).fresh(t, 201)
			seen++
		}
		up.saw(t, seen)
		if got := string(up.last(t).body); got != req.body && got != "route=cart" {
			t.Errorf("%d bytes of %d came through", len(got), len(req.body))
		}
	}
}

// TestPeopleGetAPage where programs get JSON, with the same status and headers.
func TestPeopleGetAPage(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up, p := startBoth(t, memory(), held(g, created), payments)
	req := request{key: newKey(), body: "0123456789abcdef"}
	running := p.begin(req)
	g.arrived(t)
	problem := p.send(t, req)
	problem.refused(t, 409, "in_progress")
	for accept, isPage := range map[string]bool{
		"text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8": true, // a browser on a plain-HTTP origin
		"text/html\r\nSec-Fetch-Mode: navigate":                           true,
		"text/html,application/xhtml+xml\r\nSec-Fetch-Mode: cors":         false, // fetch()
		"text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2":            false, // HttpURLConnection
		"application/json, text/html":                                     false,
		"*/*":                                                             false,
	} {
		req.header = []string{"Accept: " + accept}
		res := p.send(t, req)
		if !isPage {
			res.equals(t, problem, "Date", "Retry-After-Ms", "Retry-After")
			continue
		}
		text := string(res.body)
		if res.get("Content-Type") != "text/html; charset=utf-8" || res.get("Vary") != "Accept, Sec-Fetch-Mode" || !strings.Contains(text, "<h1>What you sent is being processed</h1>\n<p>Please wait a moment and reload this page.</p>") {
			t.Errorf("a browser gets\n%s", res)
		}
		res.body = problem.body
		res.equals(t, problem, "Date", "Retry-After-Ms", "Retry-After", "Content-Type", "Content-Length")
		res.checkSilent(t)
	}
	g.open()
	running.wait(t)
	up.saw(t, 1)

	up.responds(dropped())
	for method, says := range map[string]string{"GET": "Please wait a moment and reload this page.", "POST": "before you submit it again."} {
		if res := p.send(t, request{method: method, target: "/free", header: []string{"Sec-Fetch-Mode: navigate"}}); res.status != 502 || !strings.Contains(string(res.body), says) {
			t.Errorf("%s gets\n%s", method, res)
		}
	}
}
