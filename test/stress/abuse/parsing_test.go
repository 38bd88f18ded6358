package abuse

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// numbered repeats unit n times, and replaces each # with a short name that differs each time.
func numbered(unit string, n int) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(strings.ReplaceAll(unit, "#", strconv.FormatInt(int64(n-i), 36)))
	}
	return b.String()
}

// sendTogether sends req from many clients whose last bytes arrive together, in two rounds. The
// proxy may shed some of them, but at least one request of each round must get the given status.
func sendTogether(t *testing.T, p *harness.Proxy, clients int, req harness.Request, status int) {
	t.Helper()
	text := req.Bytes()
	last := len(text) - 1
	for range 2 {
		conns := make([]net.Conn, clients)
		for i := range conns {
			conns[i] = dialAttacker(t, p, string(text[:last]))
		}
		for _, conn := range conns {
			_, _ = conn.Write(text[last:])
		}
		statuses := map[int]int{}
		for _, conn := range conns {
			_ = conn.SetReadDeadline(time.Now().Add(harness.Timeout))
			if res, err := http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
				statuses[res.StatusCode]++
			}
			conn.Close()
		}
		if statuses[status] == 0 {
			t.Fatalf("the attack got the statuses %v, want %d among them", statuses, status)
		}
	}
}

// TestCostlyParsing sends requests that take many times their size in memory while they are parsed.
func TestCostlyParsing(t *testing.T) {
	const apiKey = "identity_header: Authorization, identity: {permanent: true}, reference: {json: /reference}"
	token := func(objects int) []string {
		header := `{"alg":"HS256","a":[` + strings.Repeat(`{"":0},`, objects) + `0]}`
		return []string{"Authorization: Bearer " + base64.RawURLEncoding.EncodeToString([]byte(header)) + ".e30.AAAA"}
	}
	secret := filepath.Join(t.TempDir(), "secret")
	harness.WriteFile(t, secret, strings.Repeat("s", 32))
	nestedToken := []string{"Authorization: Bearer e30." + base64.RawURLEncoding.EncodeToString([]byte(`{"a":`+strings.Repeat("[", 2950))) + ".AAAA"}
	verified := fmt.Sprintf("identity: {jwt: {claim: sub, secret_file: %q}}", secret)
	authorized, query := []string{"Authorization: any"}, "/x/?"+strings.Repeat("&", 60_000)
	for _, c := range []struct {
		name, what, route string
		clients, status   int
		req               harness.Request
	}{
		{
			"query", "a query of 60,000 parameters", apiKey, 300, 201,
			harness.Request{Target: query, Key: "k", Header: authorized, Body: "{}"},
		},
		{
			"short query", "a query of 3,900 parameters", apiKey, 800, 201,
			harness.Request{Target: query[:3900], Key: "k", Header: authorized, Body: "{}"},
		},
		{
			"no key", "a query of 60,000 parameters, and no key for `key_from`",
			"key_from: [{header: X-Event}], missing_header: pass-through", 300, 201,
			harness.Request{Target: query},
		},
		{
			"no route", "a malformed query of 9,000 parameters that matches no route", apiKey, 300, 201,
			harness.Request{Target: "/free?" + numbered("#=1&", 9000) + ";"},
		},
		{
			"reference", "30,000 references and an invalid key", "reference: {query: r}", 300, 400,
			harness.Request{Target: "/x/?" + strings.Repeat("r&", 30_000), Key: "undefined"},
		},
		{
			"path", "a path of 30,000 segments", "preset: webhook, key_from: [{header: X-Event}]", 300, 201,
			harness.Request{Target: "/x/" + strings.Repeat("a/", 30_000), Header: []string{"X-Event: e"}},
		},
		{
			"redirect", "a path of 60,000 segments that is redirected", apiKey, 300, 307,
			harness.Request{Target: "/x/moved" + strings.Repeat("/", 60_000), Key: "k", Header: authorized},
		},
		{
			"cookies", "30,000 cookies", "identity: {from: [{cookie: s}]}", 300, 201,
			harness.Request{Target: "/x/", Key: "k", Header: []string{"Cookie: s=1;" + strings.Repeat("s;", 30_000)}, Body: "{}"},
		},
		{
			"media type", "a `Content-Type` with 8,000 parameters", "fingerprint: {body: json}", 300, 201,
			harness.Request{Target: "/x/", Key: "k", Header: []string{"Content-Type: a/b" + numbered(";#*=1", 8000)}, Body: "{}"},
		},
		{
			"API key", "an API key that is a JWT with 6,000 objects", apiKey, 300, 201,
			harness.Request{Target: "/x/", Key: "k", Header: token(6000), Body: "{}"},
		},
		{
			"token", "a forged JWT with 1,700 objects", verified, 600, 401,
			harness.Request{Target: "/x/", Key: "k", Header: token(1700)},
		},
		{
			"nested token", "a forged JWT with 2,950 levels of nesting", verified, 900, 401,
			harness.Request{Target: "/x/", Key: "k", Header: nestedToken},
		},
		{
			"nested body", "a JSON body with 4,000 levels of nesting", apiKey, 900, 201,
			harness.Request{Target: "/x/", Key: "k", Header: authorized, Body: strings.Repeat("[", 4000)},
		},
		{
			"multipart", "a form with 15,000 part headers", "fingerprint: {body: json}", 300, 201,
			harness.Request{
				Target: "/x/", Key: "k", Header: []string{"Content-Type: multipart/form-data; boundary=b"},
				Body: "--b\r\nContent-Disposition: form-data; name=a\r\n" + strings.Repeat("a:\r\n", 15_000) + "\r\n\r\n--b--",
			},
		},
		{
			"JSON", "7,000 JSON members that are compared by value", "fingerprint: {body: json}", 300, 201,
			harness.Request{Target: "/x/", Key: "k", Body: "{" + numbered(`"#":0,`, 7000) + `"":0}`},
		},
		{
			"sign-out", "the same sign-out, which expires each of its 10,000 cookies", "ttl: 1h", 300, 201,
			harness.Request{Target: "/x/signout", Key: "k", Header: []string{"Cookie: " + numbered("#=1;", 10_000)}},
		},
		{
			"unguarded sign-out", "an unguarded sign-out that expires each of its 10,000 cookies", "missing_header: pass-through", 300, 201,
			harness.Request{Target: "/x/signout", Header: []string{"Cookie: " + numbered("#=1;", 10_000)}},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			scenario{
				Description: fmt.Sprintf("%d simultaneous requests have %s", c.clients, c.what),
				Config:      harness.Config{Routes: "  - {name: x, path: /x/, version: x, " + c.route + "}"},
				Upstream:    signOutOrRedirect,
			}.run(t, func(p *harness.Proxy) { sendTogether(t, p, c.clients, c.req, c.status) })
		})
	}
}

// An observed request is parsed after its response, while its sender goes on to the next one.
func TestCostlyObservations(t *testing.T) {
	const clients, requests = 8, 250
	scenario{
		Description: "8 clients send 2,000 observed requests with a query of 60,000 parameters",
		Config:      harness.Config{Routes: "  - {name: x, path: /x/, mode: observe}"},
	}.run(t, func(p *harness.Proxy) {
		var senders sync.WaitGroup
		for range clients {
			senders.Go(func() {
				for range requests {
					req := harness.Request{Target: "/x/?" + strings.Repeat("&", 60_000), Key: harness.NewKey()}
					p.Send(t, req).WantFresh(t, http.StatusCreated)
				}
			})
		}
		senders.Wait()
		// Each of the container's four parsers allows eight of these observations.
		if pending := p.Metric(t, `idemproxy_requests_in_flight{route="x"}`); pending > 32+clients {
			t.Errorf("%v observations are pending, want at most %d", pending, 32+clients)
		}
	})
}

func TestReplaysOfLargeHeader(t *testing.T) {
	scenario{
		Description: "400 clients request the replay of 20,000 `Set-Cookie` lines and read nothing",
		Config:      harness.Config{Routes: "  - {name: x, path: /x/}"}, Upstream: signOutOrRedirect, MayReject: true,
	}.run(t, func(p *harness.Proxy) {
		req := harness.Request{Target: "/x/signout", Key: "k", Header: []string{"Cookie: " + strings.Repeat("a;", 20_000)}}
		sendTogether(t, p, 1, req, http.StatusCreated)
		req.Header = nil
		for range 400 {
			dialAttacker(t, p, string(req.Bytes()))
		}
		awaitPlateau(t, p)
	})
}

// signOutOrRedirect is the upstream of these attacks. Like Auth.js, its sign-out expires each
// cookie that it gets.
func signOutOrRedirect(w http.ResponseWriter, r *http.Request) {
	if strings.HasPrefix(r.URL.Path, "/x/moved") {
		http.Redirect(w, r, "/x/", http.StatusTemporaryRedirect)
		return
	}
	if r.URL.Path == "/x/signout" {
		for pair := range strings.SplitSeq(r.Header.Get("Cookie"), ";") {
			name, _, _ := strings.Cut(pair, "=")
			w.Header().Add("Set-Cookie", name+"=; Max-Age=0; Path=/; HttpOnly")
		}
	}
	w.WriteHeader(http.StatusCreated)
}
