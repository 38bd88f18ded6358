package keys

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// This file tests the report of each route's guarantee against what the proxy really does.

type guarantee struct {
	Name, Level, Terms string
	Exceptions         []struct {
		Setting, Message string
		Line             int
	}
}

// validateStrictly returns the exit code of validate --strict, and the guarantees that it reports.
func validateStrictly(t *testing.T, p *harness.Proxy) (exit int, guarantees []guarantee) {
	t.Helper()
	exit, stdout, stderr := harness.Run(t, "validate", "--strict", "--json", p.ConfigFile)
	var result struct{ Guarantees []guarantee }
	if err := json.Unmarshal([]byte(stdout), &result); err != nil {
		t.Fatalf("decode the output of validate: %v\n%s%s", err, stdout, stderr)
	}
	return exit, result.Guarantees
}

// wantException checks that the report names the setting, with a position and a message that contains text.
func wantException(t *testing.T, guarantees []guarantee, setting, text string) {
	t.Helper()
	for _, g := range guarantees {
		for _, e := range g.Exceptions {
			if e.Setting == setting && e.Line > 0 && strings.Contains(e.Message, text) {
				return
			}
		}
	}
	t.Errorf("got guarantees %+v, want an exception for %s that says %q", guarantees, setting, text)
}

func TestEveryDuplicateIsAnnounced(t *testing.T) {
	t.Parallel()
	iss := newIssuer(t)
	keyed := func(header ...string) harness.Request { return harness.Request{Key: "k1", Header: header} }
	keyless := func(header ...string) harness.Request { return harness.Request{Header: header} }
	bearer := func(claims ...jwt.MapClaims) harness.Request {
		return keyed("Authorization: Bearer " + iss.token(t, "alice", claims...))
	}
	redirect := func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Location", "/login")
		w.WriteHeader(http.StatusFound)
	}
	misspelled := harness.Request{Target: "/pay/", Body: `{"id":1}`}
	unparsable := harness.Request{Header: []string{"Content-Type: application/json"}, Body: `{"id":1,"value":NaN}`}
	const webhook = "preset: webhook, key_from: [{json: /id}]"
	const derive = "missing_header: derive, methods: [POST], key_from: "
	ann, jwks := "Cookie: s=ann", fmt.Sprintf("jwks_url: %q", iss.URL)
	for name, tc := range map[string]struct {
		settings, named string
		says            string // distinguishes exceptions for the same setting
		first, retry    harness.Request
		upstream        harness.Handler // harness.Created if nil
		late            bool            // retry until the key has expired
		warns           bool
	}{
		"release":           {settings: "on_unknown_outcome: release", named: "on_unknown_outcome", first: keyed(), retry: keyed(), upstream: harness.DropConnection()},
		"webhook":           {settings: "preset: webhook, key_from: [{header: X-Id}]", named: "preset", says: "status", first: keyless("X-Id: 1"), retry: keyless("X-Id: 1"), upstream: harness.Text(500, "")},
		"inexact match":     {settings: webhook, named: "preset", says: "spell", first: misspelled, retry: misspelled},
		"unparsable body":   {settings: webhook, named: "preset", says: "cannot be parsed", first: unparsable, retry: unparsable},
		"status":            {settings: "release_statuses: [500]", named: "release_statuses", first: keyed(), retry: keyed(), upstream: harness.Text(500, "")},
		"gateway status":    {settings: "release_statuses: [5xx]", named: "release_statuses", first: keyed(), retry: keyed(), upstream: harness.Text(504, ""), warns: true},
		"redirect":          {settings: "release_redirects: [/login]", named: "release_redirects", first: keyed(), retry: keyed(), upstream: redirect},
		"condition":         {settings: "release_if: [{header: Location, equals: /login}]", named: "release_if", first: keyed(), retry: keyed(), upstream: redirect},
		"short ttl":         {settings: "ttl: 200ms, on_unknown_outcome: release", named: "ttl", first: keyed(), retry: keyed(), late: true, warns: true},
		"no key":            {settings: "missing_header: pass-through", named: "missing_header"},
		"pass":              {settings: derive + "[{header: X-Id}, pass]", named: "key_from[1]"},
		"window":            {settings: derive + "[{fingerprint: 50ms}], fingerprint: {cookies: [s]}", named: "key_from[0]", first: keyless(ann), retry: keyless(ann), late: true},
		"no cookie":         {settings: derive + "[{fingerprint: 1h}], fingerprint: {cookies: [s]}", named: "fingerprint"},
		"any cookie":        {settings: derive + "[{fingerprint: 1h}], fingerprint: {headers: [Cookie]}", named: "fingerprint.headers", first: keyless(ann), retry: keyless(ann + "; a=1"), warns: true},
		"rotating key":      {settings: derive + "[{cookie: s}]", named: "key_from[0]", first: keyless(ann), retry: keyless(ann + "2")},
		"request ID":        {settings: "header_name: X-Request-Id", named: "header_name", first: keyless("X-Request-Id: 1"), retry: keyless("X-Request-Id: 2")},
		"refreshed token":   {settings: "identity_header: Authorization", named: "identity_header", first: bearer(), retry: bearer(), warns: true},
		"replaced API key":  {settings: "identity_header: X-Api-Key", named: "identity_header", says: "after X-Api-Key is replaced", first: keyed("X-Api-Key: 1"), retry: keyed("X-Api-Key: 2")},
		"held key":          {settings: "identity: {headers: [Authorization]}", named: "identity.headers[0]", first: bearer(), retry: bearer(), upstream: harness.DropConnection(), warns: true},
		"tenant token":      {settings: "tenant_header: X-Token", named: "tenant_header", first: keyed("X-Token: 1"), retry: keyed("X-Token: 2"), warns: true},
		"new session":       {settings: "identity: {from: [{cookie: s}]}", named: "identity.from[0]", first: keyed(ann), retry: keyed(ann + "2"), warns: true},
		"form session":      {settings: "preset: form, identity: {from: [{cookie: s}]}", named: "identity.from[0]", first: keyless(ann), retry: keyless(ann + "2")},
		"token ID":          {settings: "identity: {jwt: {claim: jti, " + jwks + "}}", named: "identity.jwt.claim", first: bearer(), retry: bearer(), warns: true},
		"other source":      {settings: "identity: {from: [{header: X-A}, {header: X-B}]}", named: "identity.from", first: keyed("X-B: 1"), retry: keyed("X-A: 1", "X-B: 1")},
		"optional tenant":   {settings: "tenant_header: X-T, require_tenant: false", named: "require_tenant", first: keyed("X-T: 1"), retry: keyed()},
		"optional identity": {settings: "identity: {headers: [X-A], on_missing: anonymous}", named: "identity.on_missing", first: keyed("X-A: 1"), retry: keyed()},
		"expired token":     {settings: "identity: {on_missing: anonymous, jwt: {claim: sub, on_invalid: missing, " + jwks + "}}", named: "identity.jwt.on_invalid", first: bearer(), retry: bearer(jwt.MapClaims{"exp": 1}), warns: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, "  - {name: a, path: /pay, replay_scope_headers: [Authorization], "+tc.settings+"}")
			if tc.upstream != nil {
				up.SetHandler(tc.upstream)
			}
			p.Send(t, tc.first)
			harness.Poll(func() bool {
				p.Send(t, tc.retry)
				return !tc.late || len(up.Requests()) > 1
			})
			up.WantExecutions(t, 2)
			exit, guarantees := validateStrictly(t, p)
			wantException(t, guarantees, "routes[0]."+tc.named, tc.says)
			if (exit == 2) != tc.warns {
				t.Errorf("validate --strict exited with %d, want a warning: %t", exit, tc.warns)
			}
		})
	}
}

func TestStoreDuplicatesAreAnnounced(t *testing.T) {
	t.Parallel()
	r := harness.Request{Key: "k1"}
	t.Run("restart", func(t *testing.T) {
		t.Parallel()
		up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
		p.Send(t, r)
		p.Restart()
		p.Send(t, r)
		up.WantExecutions(t, 2)
		_, guarantees := validateStrictly(t, p)
		wantException(t, guarantees, "store.type", "forgets")
	})
	t.Run("outage", func(t *testing.T) {
		t.Parallel()
		down := harness.RedisStoreAt(harness.LocalAddr(testenv.FreePort()), harness.StoreTimeout)
		up, p := harness.StartWithUpstream(t, down, harness.Created, "  - {name: a, path: /pay, on_store_failure: pass-through}")
		p.Send(t, r)
		p.Send(t, r)
		up.WantExecutions(t, 2)
		_, guarantees := validateStrictly(t, p)
		wantException(t, guarantees, "routes[0].on_store_failure", "unavailable")
	})
}

// The documentation recommends these settings for opaque tokens that rotate.
func TestRefreshedOpaqueTokenExecutesOnce(t *testing.T) {
	t.Parallel()
	auth := harness.NewUpstream(t, harness.Text(200, ""))
	up, p := harness.StartWithUpstream(t, harness.FileStore(), harness.Created, fmt.Sprintf(`
  - {name: scoped, path: /pay, replay_scope_headers: [Authorization]}
  - {name: authorized, path: /authorized, replay_scope_headers: [], replay_auth: {url: %q}}`, auth.URL))
	p.Send(t, bearerRequest("old", "k1")).WantFresh(t, 201)
	p.Send(t, bearerRequest("new", "k1")).WantRejected(t, 409, "replay_scope")
	first, retry := bearerRequest("old", "k2"), bearerRequest("new", "k2")
	first.Target, retry.Target = "/authorized", "/authorized"
	response := p.Send(t, first)
	p.Send(t, retry).WantReplayOf(t, response)
	up.WantExecutions(t, 2)
	if exit, g := validateStrictly(t, p); exit != 0 || len(g[0].Exceptions)+len(g[1].Exceptions) > 0 {
		t.Errorf("got exit code %d and guarantees %+v, want 0 and no exceptions", exit, g)
	}
}

func TestPermanentIdentityKeepsKeys(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	conf := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: "  - {name: a, path: /pay, identity_header: Authorization}"}
	p, r := harness.Start(t, conf), bearerRequest("key", "k1")
	first := p.Send(t, r)
	conf.Routes = "  - {name: a, path: /pay, identity_header: Authorization, identity: {permanent: true}}"
	p.Reconfigure(t, conf)
	p.Reload()
	p.AwaitLog(t, `"msg":"guarantee"`, `"name":"a"`, `"exceptions":[]`)
	p.Send(t, r).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

func TestGuaranteeIsTheSameEverywhere(t *testing.T) {
	t.Parallel()
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: `
  - {name: orders, path: /pay, identity_header: Authorization}
  - {name: payments, path: /b, identity_header: X-Account, ttl: 72h, on_unknown_outcome: resend}
  - {name: hooks, path: /c, preset: webhook, key_from: [{json: /id}]}
  - {name: trial, path: /d, mode: observe}`})
	_, want := validateStrictly(t, p.Proxy)
	var levels []string
	for _, g := range want {
		levels = append(levels, g.Level)
		p.AwaitLog(t, `"msg":"guarantee"`, g.Name, g.Level, g.Terms)
	}
	if !slices.Equal(levels, []string{"at most once", "exactly once", "at least once", "none", "memory"}) {
		t.Fatalf("got guarantees %+v", want)
	}
	status := harness.DecodeControl[struct {
		Routes []struct{ Guarantee guarantee }
		Store  struct{ Guarantee guarantee }
	}](t, p.Call(t, "GET", "/api/status", ""), 200, "")
	var got []guarantee
	for _, r := range status.Routes {
		got = append(got, r.Guarantee)
	}
	if got = append(got, status.Store.Guarantee); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got status %+v, want %+v", got, want)
	}
	for _, args := range [][]string{{"validate", p.ConfigFile}, {"explain", "-c", p.ConfigFile, "POST", "/pay"}} {
		_, stdout, _ := harness.Run(t, args...)
		for _, text := range []string{"at most once", "for 24h per Authorization", "except after Authorization is refreshed (" + p.ConfigFile, "forgets every key"} {
			if !strings.Contains(stdout, text) {
				t.Errorf("%s printed\n%s\nwant %q", args[0], stdout, text)
			}
		}
	}
}
