package integration

import (
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// These tests send the same requests to a service directly, through a mistaken configuration, and
// through the documented one.

// expectStatus sends a request to addr, which need not be a proxy's, and checks the response's
// status.
func expectStatus(t *testing.T, addr string, r harness.Request, status int) *harness.Response {
	t.Helper()
	res, err := harness.RoundTrip(addr, r)
	if err != nil || res.Status != status {
		t.Fatalf("want status %d, got error %v and response:\n%v", status, err, res)
	}
	return res
}

func TestJWTRecipeLetsClientsRefresh(t *testing.T) {
	t.Parallel()
	const origin, allowOrigin = "https://app.example.com", "Access-Control-Allow-Origin"
	secret, file := strings.Repeat("s", 32), filepath.Join(t.TempDir(), "secret")
	harness.WriteFile(t, file, secret)
	write := func(target, audienceClaim string, lifetime time.Duration) harness.Request {
		claims := jwt.MapClaims{"iss": "https://id.example.com", "sub": "ann", audienceClaim: "api", "exp": time.Now().Add(lifetime).Unix()}
		token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(secret))
		if err != nil {
			t.Fatal(err)
		}
		return harness.Request{Target: target, Key: "k", Header: []string{"Origin: " + origin, "Authorization: Bearer " + token}}
	}
	service := func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set(allowOrigin, origin)
		_, err := jwt.Parse(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "), func(*jwt.Token) (any, error) { return []byte(secret), nil })
		switch {
		case r.Target == "/auth/refresh":
			fmt.Fprint(w, "token for ", r.Header.Get("Cookie"))
		case err != nil:
			w.WriteHeader(http.StatusUnauthorized)
		default:
			harness.Created(w, r)
		}
	}
	recipe := find(t, "docs/guides/identity.md", "(?s)## Bearer tokens.*?\n(routes:\n.*?)```")
	recipe = regexp.MustCompile(`jwks_url: .*`).ReplaceAllLiteralString(recipe, "secret_file: "+file)
	unexempted, _, _ := strings.Cut(recipe, "  - {name: auth")
	for _, c := range []struct {
		name, rules                 string
		readable                    bool
		refresh, orders, noAudience int
	}{
		{"no proxy", "", true, 200, 2, 201},
		{"recipe", recipe, true, 200, 1, 401},
		{"without cors", without(recipe, "cors"), false, 200, 1, 401},
		{"without the exemption", unexempted, true, 401, 1, 401},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			up := harness.NewUpstream(t, service)
			addr := up.Addr
			if c.rules != "" {
				addr = startRules(t, c.rules, addr).Addr
			}
			if res := expectStatus(t, addr, write("/orders", "aud", -time.Hour), 401); (res.Get(allowOrigin) == origin) != c.readable {
				t.Errorf("want readable from another origin = %t:\n%s", c.readable, res)
			}
			expectStatus(t, addr, write("/auth/refresh", "aud", -time.Hour), c.refresh)
			before := len(up.Requests())
			expectStatus(t, addr, write("/orders", "aud", time.Hour), 201)
			expectStatus(t, addr, write("/orders", "aud", 2*time.Hour), 201)
			up.WantExecutions(t, before+c.orders)
			expectStatus(t, addr, write("/orders", "other", time.Hour), c.noAudience)
		})
	}
	// An anonymous identity gives Ann's token to Bob.
	for rules, want := range map[string]string{recipe: "token for user=bob", unexempted + "      on_missing: anonymous\n": "token for user=ann"} {
		p := startRules(t, rules, harness.NewUpstream(t, service).Addr)
		r := harness.Request{Target: "/auth/refresh", Key: harness.NewKey(), Header: []string{"Cookie: user=ann"}}
		p.Send(t, r).WantFresh(t, 200)
		r.Header = []string{"Cookie: user=bob"}
		if got := string(p.Send(t, r).Body); got != want {
			t.Errorf("got %q, want %q with:\n%s", got, want, rules)
		}
	}
}

func stripeDelivery() harness.Request {
	return harness.Request{Host: "hooks.example.com", Target: "/webhooks/stripe", Header: []string{jsonContent}, Body: `{"id":"evt_1"}`}
}

func TestCopiedWebhookRouteWarns(t *testing.T) {
	t.Parallel()
	rules := "routes:\n  - &default\n    " + find(t, "README.md", "(?s)\nroutes:\n  - (.*?)```") +
		"    " + find(t, "README.md", "`(identity_header: .*?)`") + "\n    " + find(t, "README.md", "`(identity: .*?)`") + "\n"
	for _, c := range []struct {
		name, settings     string
		status, executions int
		warns              bool
	}{
		{"copied", "<<: *default,", 400, 0, true},
		{"not copied", "", 201, 1, false},
		{"copied but off", "<<: *default, mode: off,", 201, 2, false},
		{"own identity", "identity_header: X-Shop,", 201, 1, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			up, r := harness.NewUpstream(t, harness.Created), stripeDelivery()
			r.Header = append(r.Header, "X-Shop: north")
			p := startRules(t, rules+"  - {"+c.settings+" name: stripe, host: hooks.example.com, path: /webhooks/stripe, preset: webhook, key_from: [{json: /id}]}", up.Addr)
			for range 2 {
				expectStatus(t, up.Addr, r, 201)
				expectStatus(t, p.Addr, r, c.status)
			}
			up.WantExecutions(t, 2+c.executions)
			exit, stdout, stderr := harness.Run(t, "validate", "--strict", "--config", p.ConfigFile)
			if warned := exit != 0 && strings.Contains(stdout+stderr, "is webhook, but"); warned != c.warns {
				t.Errorf("want a warning = %t, got exit %d:\n%s%s", c.warns, exit, stdout, stderr)
			}
		})
	}
}

// With a bare proxy_pass, nginx replaces the host with the name of its upstream block, "next".
func TestWebhookWithReplacedHostWarns(t *testing.T) {
	t.Parallel()
	recipe := rulesOf(t, "docs/guides/webhooks.md")
	for _, c := range []struct {
		name, nginx, rules string
		executions         int
		warnings           float64
	}{
		{"no proxy", "", "", 2, 0},
		{"host passed on", "proxy_set_header Host $host;", recipe, 1, 0},
		{"host replaced", "", recipe, 2, 2},
		{"catch-all route", "", recipe + "  - {name: other, path: /, missing_header: pass-through}", 2, 2},
		{"route for that host", "", recipe + "  - {name: other, host: next, path: /, mode: off}", 2, 0},
		{"webhook route for any host", "", recipe + "  - {name: other, path: /webhooks/stripe, preset: webhook, key_from: [{json: /id}]}", 1, 0},
		{"route is off", "", recipe + "    mode: off", 2, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			up, from := harness.NewUpstream(t, harness.Created), testenv.FreeAddr()
			deliver := func(to string) {
				otherProxy{program: "nginx", args: "-e stderr -p DIR -c DIR/config", config: strings.ReplaceAll(nginxConfig, "MORE", c.nginx)}.start(t, from, to)
				expectStatus(t, from, harness.Request{Target: "/webhooks/stripe-help"}, 201) // never warns
				expectStatus(t, from, stripeDelivery(), 201)
				expectStatus(t, from, stripeDelivery(), 201)
				up.WantExecutions(t, 1+c.executions)
			}
			if c.rules == "" {
				deliver(up.Addr)
				return
			}
			p := startRules(t, c.rules, up.Addr)
			deliver(p.Addr)
			if got := p.Metrics(t)[`idemproxy_traffic_warnings_total{reason="inexact_match",route="stripe"}`]; got != c.warnings {
				t.Fatalf("got %v warnings, want %v", got, c.warnings)
			}
			if c.warnings > 0 {
				p.AwaitLog(t, "request bypassed its route")
				// the other host's response did not complete the key
				p.Send(t, stripeDelivery()).WantFresh(t, 201)
			}
		})
	}
}

func TestIdentityFromAcceptsAwkwardClients(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, first, retry, mistake, remedy string
		status                              int
	}{
		{"spaces", "X-User: Ann Lee", "X-User: Ann Lee", "identity_header: X-User", "header: X-User", 400},
		{"balancer cookie", "Cookie: session=ann; AWSALB=1", "Cookie: session=ann; AWSALB=2", "replay_scope_headers: [Cookie]", "cookie: session", 409},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			up, key := harness.NewUpstream(t, harness.Created), harness.NewKey()
			first, retry := harness.Request{Key: key, Header: []string{c.first}}, harness.Request{Key: key, Header: []string{c.retry}}
			p := startRules(t, "defaults: {identity: {from: [{"+c.remedy+"}]}}", up.Addr)
			res := p.Send(t, first).WantFresh(t, 201)
			p.Send(t, retry).WantReplayOf(t, res)
			up.WantExecutions(t, 1)

			p = startRules(t, "defaults: {"+c.mistake+"}", up.Addr)
			p.Send(t, first)
			expectStatus(t, p.Addr, retry, c.status)
			expectStatus(t, up.Addr, retry, 201)
		})
	}
}

func TestInterceptorMustKeepItsKey(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := startRules(t, "", up.Addr)
	runNodeClient(t, "interceptor.mjs", "URL="+up.URL)
	up.WantExecutions(t, 2)
	runNodeClient(t, "interceptor.mjs", "URL=http://"+p.Addr, "OVERWRITE=true")
	up.WantExecutions(t, 2+2)
	runNodeClient(t, "interceptor.mjs", "URL=http://"+p.Addr)
	up.WantExecutions(t, 2+2+1)
}

func TestFormReplaysDeclineWithStatus200(t *testing.T) {
	t.Parallel()
	up, r := harness.NewUpstream(t, harness.Text(200, "declined")), harness.FormRequest("/checkout", "item=tea")
	r.Header = append(r.Header, "Cookie: PHPSESSID=ann")
	p := startRules(t, rulesOf(t, "docs/guides/forms.md")+"    key_from: [{fingerprint: 10m}]", up.Addr)
	declined := p.Send(t, r).WantFresh(t, 200)
	up.SetHandler(harness.Created)
	p.Send(t, r).WantReplayOf(t, declined)
	up.WantExecutions(t, 1)
	expectStatus(t, up.Addr, r, 201)
}
