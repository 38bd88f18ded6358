package router

import (
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
)

func TestReloadsThatForgetKeys(t *testing.T) {
	account := func(r *policy.Rule) { r.IdentityHeader = "X-Account" }
	second := func(r *policy.Rule) { r.Version = "2" }
	byRoute := func(r *policy.Rule) { r.ScopeByRoute = true }
	named := func(name string) func(*policy.Rule) { return func(r *policy.Rule) { r.Name = name } }
	derives := func(sources ...policy.KeySource) func(*policy.Rule) {
		return func(r *policy.Rule) { r.MissingHeader, r.KeyFrom = policy.MissingDerive, sources }
	}
	headers := func(names ...string) func(*policy.Rule) { return func(r *policy.Rule) { r.HeaderName = names } }
	id, pass := policy.KeySource{JSON: "/a"}, policy.KeySource{Pass: true}
	window := func(d time.Duration) func(*policy.Rule) { return derives(policy.KeySource{Fingerprint: d}) }
	session := func(r *policy.Rule) { r.Fingerprint.Cookies = []string{"session"} }
	token := func(url, onInvalid string) func(*policy.Rule) {
		return func(r *policy.Rule) {
			r.Identity.JWT = policy.JWT{Claim: "sub", JWKSURL: policy.URL(url), OnInvalid: policy.InvalidToken(onInvalid)}
		}
	}
	type rules = []policy.Rule
	for name, tc := range map[string]struct {
		before, after rules
		setting       string // "" if nothing is forgotten
	}{
		"version":                     {rules{ruleFor("/a")}, rules{ruleFor("/a", second, account)}, ""},
		"version of another route":    {rules{ruleFor("/a")}, rules{ruleFor("/a", second, named("b"))}, "version"},
		"key header":                  {rules{ruleFor("/a")}, rules{ruleFor("/a", headers("X-Key"))}, "header_name"},
		"another key header":          {rules{ruleFor("/a")}, rules{ruleFor("/a", headers("X-Key", "idempotency-key"))}, ""},
		"another, where keys derive":  {rules{ruleFor("/a", derives(id))}, rules{ruleFor("/a", derives(id), headers("Idempotency-Key", "X-Key"))}, "header_name"},
		"a key header less":           {rules{ruleFor("/a", headers("Idempotency-Key", "X-Key"))}, rules{ruleFor("/a")}, ""},
		"no key header":               {rules{ruleFor("/a")}, rules{ruleFor("/a", derives(id), headers())}, "header_name"},
		"tenant":                      {rules{ruleFor("/a")}, rules{ruleFor("/a", func(r *policy.Rule) { r.TenantHeader = "X-T" })}, "tenant_header"},
		"identity":                    {rules{ruleFor("/a", account)}, rules{ruleFor("/a")}, "identity_header"},
		"identity, the other way":     {rules{ruleFor("/a", account)}, rules{ruleFor("/a", func(r *policy.Rule) { r.Identity.Headers = []string{"X-Account"} })}, ""},
		"token":                       {rules{ruleFor("/a")}, rules{ruleFor("/a", func(r *policy.Rule) { r.Identity.JWT.Claim = "sub" })}, "identity.jwt"},
		"keys of tokens":              {rules{ruleFor("/a", token("a", "reject"))}, rules{ruleFor("/a", token("b", "reject"))}, ""},
		"bad tokens":                  {rules{ruleFor("/a", token("a", "reject"))}, rules{ruleFor("/a", token("a", "missing"))}, ""},
		"keys, and bad tokens":        {rules{ruleFor("/a", token("a", "missing"))}, rules{ruleFor("/a", token("b", "reject"))}, "identity.jwt"},
		"scope by route":              {rules{ruleFor("/a")}, rules{ruleFor("/a", byRoute)}, "scope_by_route"},
		"a name":                      {rules{ruleFor("/a")}, rules{ruleFor("/a", named("b"))}, ""},
		"a name that is in the scope": {rules{ruleFor("/a", byRoute)}, rules{ruleFor("/a", byRoute, named("b"))}, "scope_by_route"},
		"places of keys":              {rules{ruleFor("/a", derives(policy.KeySource{JSON: "/a"}))}, rules{ruleFor("/a", derives(policy.KeySource{JSON: "/b"}))}, "key_from"},
		"places where none were":      {rules{ruleFor("/a")}, rules{ruleFor("/a", derives(policy.KeySource{JSON: "/b"}))}, ""},
		"one more place":              {rules{ruleFor("/a", derives(id, pass))}, rules{ruleFor("/a", derives(id, policy.KeySource{JSON: "/b"}))}, ""},
		"a place less":                {rules{ruleFor("/a", derives(id, policy.KeySource{JSON: "/b"}))}, rules{ruleFor("/a", derives(id, pass))}, "key_from"},
		"a window":                    {rules{ruleFor("/a", window(time.Second))}, rules{ruleFor("/a", window(time.Minute))}, ""},
		"a fingerprint as key":        {rules{ruleFor("/a", window(time.Second))}, rules{ruleFor("/a", window(time.Second), session)}, "fingerprint"},
		"another fingerprint":         {rules{ruleFor("/a")}, rules{ruleFor("/a", session)}, "fingerprint"},
		"not guarded any more":        {rules{ruleFor("/a")}, rules{ruleFor("/a", account, withMode(policy.ModeObserve))}, ""},

		"nothing, of two routes":         {rules{ruleFor("/a/b", account), ruleFor("/{rest...}")}, rules{ruleFor("/{rest...}"), ruleFor("/a/b", account)}, ""},
		"another route of no requests":   {rules{ruleFor("/a")}, rules{ruleFor("/a"), ruleFor("/b", account)}, ""},
		"a route less":                   {rules{ruleFor("/a"), ruleFor("/b", account)}, rules{ruleFor("/a")}, ""},
		"a route that takes requests":    {rules{ruleFor("/{rest...}")}, rules{ruleFor("/{rest...}"), ruleFor("/a/b", account)}, "identity_header"},
		"a route that leaves requests":   {rules{ruleFor("/{rest...}"), ruleFor("/a/b", account)}, rules{ruleFor("/{rest...}")}, "identity_header"},
		"paths that cross":               {rules{ruleFor("/a/{x}")}, rules{ruleFor("/{x}/b", account)}, "identity_header"},
		"a path, and all below":          {rules{ruleFor("/A")}, rules{ruleFor("/a/", account)}, "identity_header"},
		"a path that ends":               {rules{ruleFor("/a/{$}")}, rules{ruleFor("/a/{rest...}", account)}, "identity_header"},
		"all below, but for some":        {rules{ruleFor("/a"), ruleFor("/a/{x}"), ruleFor("/a/")}, rules{ruleFor("/a"), ruleFor("/a/{x}"), ruleFor("/a/", account)}, "identity_header"},
		"a parameter":                    {rules{ruleFor("/a")}, rules{ruleFor("/a"), ruleFor("/a", withQuery("b=c"), account)}, "identity_header"},
		"a host":                         {rules{ruleFor("/a")}, rules{ruleFor("/a"), ruleFor("/a", withHost("b.example"), account)}, "identity_header"},
		"a method that had another rule": {rules{ruleFor("/a")}, rules{ruleFor("/a", account, func(r *policy.Rule) { r.Methods = []string{"PATCH"} })}, "identity_header"},
	} {
		before, _ := New(tc.before)
		after, _ := New(tc.after)
		err := before.CheckReload(after)
		if (err != nil) != (tc.setting != "") || err != nil && !strings.Contains(err.Error(), "]."+tc.setting+": ") {
			t.Errorf("%s: %v, want %q", name, err, tc.setting)
		}
	}
}
