package keys

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests how keys are scoped.

func TestClientsDoNotShareKeys(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: account, path: /account, identity_header: X-Account}
  - {name: two, path: /two, identity: {headers: [X-Account, X-User]}}
  - {name: anonymous, path: /anonymous, identity: {headers: [X-Account], on_missing: anonymous}}
  - {name: tenant, path: /tenant, tenant_header: X-Tenant, identity_header: X-Account}
  - {name: maybe, path: /maybe, tenant_header: X-Tenant, require_tenant: false}
  - {name: long, path: /long, identity_header: X-Account, max_scope_length: 10}`)
	k := harness.NewKey()
	executions := 0
	// Each case is a distinct operation, even though some have similar scopes and keys.
	for _, tc := range []struct {
		target, key string
		header      []string
	}{
		{"/account", "c", []string{"X-Account: a:b"}},
		{"/account", "b:c", []string{"X-Account: a"}},
		{"/account", "a:b:c", []string{"X-Account: a:b:c"}},
		{"/account", k, []string{"X-Account: a"}},
		{"/account", k, []string{"X-Account: A"}},
		{"/account", k, []string{"X-Account: a,b"}},
		{"/two", k, []string{"X-Account: a", "X-User: bc"}},
		{"/two", k, []string{"X-Account: ab", "X-User: c"}},
		{"/two", k, []string{"X-Account: a:b", "X-User: c"}},
		{"/two", k, []string{"X-Account: a", "X-User: b:c"}},
		{"/two", k, []string{"X-Account: bc", "X-User: a"}},
		{"/anonymous", k, nil},
		{"/anonymous", k, []string{"X-Account: b"}},
		{"/anonymous", k, []string{"X-Account: anonymous"}},
		{"/tenant", k, []string{"X-Tenant: a", "X-Account: b"}},
		{"/tenant", k, []string{"X-Tenant: b", "X-Account: a"}},
		{"/tenant", k, []string{"X-Tenant: ab", "X-Account: c"}},
		{"/tenant", k, []string{"X-Tenant: a", "X-Account: bc"}},
		{"/maybe", k + "2", nil},
		{"/maybe", k + "2", []string{"X-Tenant: a"}},
		{"/long", k, []string{"X-Account: 0123456789"}},
	} {
		req := harness.Request{Target: tc.target, Key: tc.key, Header: tc.header}
		first := p.Send(t, req)
		if first.Status != 201 {
			t.Fatalf("%v: got\n%s\nwant a 201", tc, first)
		}
		first.WantFresh(t, 201)
		executions++
		p.Send(t, req).WantReplayOf(t, first)
		up.WantExecutions(t, executions)
	}
}

// TestRouteIdentityOverridesDefaults verifies that a route's identity setting replaces the one in
// the defaults section, even if the two use different syntax.
func TestRouteIdentityOverridesDefaults(t *testing.T) {
	t.Parallel()
	for defaults, route := range map[string]string{
		"identity_header: X-Account":       "identity: {headers: [X-User]}",
		"identity: {headers: [X-Account]}": "identity_header: X-User",
	} {
		up := harness.NewUpstream(t, harness.Created)
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Defaults: defaults, Routes: "  - {name: payments, path: /pay, " + route + "}"})
		k := harness.NewKey()
		first := p.Send(t, harness.Request{Key: k, Header: []string{"X-User: a"}}).WantFresh(t, 201)
		p.Send(t, harness.Request{Key: k, Header: []string{"X-User: b"}}).WantFresh(t, 201)
		p.Send(t, harness.Request{Key: k, Header: []string{"X-User: a", "X-Account: c"}}).WantReplayOf(t, first)
		p.Send(t, harness.Request{Key: k, Header: []string{"X-Account: a"}}).WantRejected(t, 400, "missing_identity")
		up.WantExecutions(t, 2)
	}
}

func TestOneKeyOnTwoRoutes(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: a, path: /a}
  - {name: b, path: /b}
  - {name: own-a, path: /own/a, scope_by_route: true}
  - {name: own-b, path: /own/b, scope_by_route: true}`)
	k := harness.NewKey()
	first := p.Send(t, harness.Request{Target: "/a", Key: k}).WantFresh(t, 201)
	p.Send(t, harness.Request{Target: "/b", Key: k}).WantRejected(t, 422, "key_reuse")
	p.Send(t, harness.Request{Target: "/a", Key: k}).WantReplayOf(t, first)
	up.WantExecutions(t, 1)

	own := p.Send(t, harness.Request{Target: "/own/a", Key: k}).WantFresh(t, 201)
	p.Send(t, harness.Request{Target: "/own/b", Key: k}).WantFresh(t, 201)
	p.Send(t, harness.Request{Target: "/own/a", Key: k}).WantReplayOf(t, own)
	up.WantExecutions(t, 3)
}

func TestRuleVersionsDoNotShareKeys(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	s := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, version: "1"}`}
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := harness.Start(t, s).Send(t, req).WantFresh(t, 201)
	s.Routes = `  - {name: payments, path: /pay, version: "2"}`
	harness.Start(t, s).Send(t, req).WantFresh(t, 201)
	s.Routes = `  - {name: payments, path: /pay, version: "1"}`
	harness.Start(t, s).Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 2)
}

// TestStoreContainsNoSecrets verifies that the tenant, identity, credentials, request body, and key
// are not stored in plaintext.
func TestStoreContainsNoSecrets(t *testing.T) {
	t.Parallel()
	server := harness.SharedRedis(t)
	s := harness.RedisStore(t)
	_, p := harness.StartWithUpstream(t, s, harness.Created, `  - {name: payments, path: /pay, tenant_header: X-Tenant, identity_header: X-Account}`)
	k := harness.NewKey()
	secrets := []string{"tenant-0123456789", "account-0123456789", "bearer-0123456789", "request-0123456789", k}
	p.Send(t, harness.Request{Key: k, Body: secrets[3], Header: []string{"X-Tenant: " + secrets[0], "X-Account: " + secrets[1], "Authorization: Bearer " + secrets[2]}}).WantFresh(t, 201)
	key := server.OnlyKey(t, s.Prefix)
	value, err := server.Client(t).Get(t.Context(), key).Result()
	if err != nil {
		t.Fatal(err)
	}
	if value = harness.Decompressed(t, value); !strings.Contains(value, "payments") {
		t.Fatalf("cannot search the record %q, because not even its route is readable", value)
	}
	for _, secret := range secrets {
		if strings.Contains(key, secret) || strings.Contains(value, secret) {
			t.Errorf("Redis contains %q in plain text", secret)
		}
	}
}

func TestIdentityOutsideASCII(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{UpstreamURL: up.URL, Routes: "  - {name: pay, path: /pay, identity_header: Remote-User}"})
	key, users := harness.NewKey(), []string{"büro", "bäro", "b\xfcro", "b\xe4ro", "voilà", "山田"}
	for _, user := range users {
		p.SendAndReplay(t, harness.Request{Key: key, Header: []string{"Remote-User: " + user}}, 201)
		if got := up.Last(t).Header.Get("Remote-User"); got != user {
			t.Errorf("the upstream got the user %q, want %q", got, user)
		}
	}
	up.WantExecutions(t, len(users))
}
