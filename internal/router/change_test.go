package router

import (
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
)

func TestCheckReload(t *testing.T) {
	account := func(r *policy.Rule) { r.IdentityHeader = "X-Account" }
	second := func(r *policy.Rule) { r.Version = "2" }
	byRoute := func(r *policy.Rule) { r.ScopeByRoute = new(true) }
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
		setting       string // setting named in the error; "" if the reload is allowed
	}{
		"version":                         {rules{ruleFor("/a")}, rules{ruleFor("/a", second, account)}, ""},
		"version of another route":        {rules{ruleFor("/a")}, rules{ruleFor("/{x}", second, named("b"))}, ""},
		"version omitted":                 {rules{ruleFor("/a", second)}, rules{ruleFor("/{x}", named("b"))}, "version"},
		"renamed with a new version":      {rules{ruleFor("/a")}, rules{ruleFor("/a", second, named("b"))}, ""},
		"key header":                      {rules{ruleFor("/a")}, rules{ruleFor("/a", headers("X-Key"))}, "header_name"},
		"additional key header":           {rules{ruleFor("/a")}, rules{ruleFor("/a", headers("X-Key", "idempotency-key"))}, ""},
		"additional header, derived keys": {rules{ruleFor("/a", derives(id))}, rules{ruleFor("/a", derives(id), headers("Idempotency-Key", "X-Key"))}, "header_name"},
		"key header removed":              {rules{ruleFor("/a", headers("Idempotency-Key", "X-Key"))}, rules{ruleFor("/a")}, ""},
		"no key header":                   {rules{ruleFor("/a")}, rules{ruleFor("/a", derives(id), headers())}, "header_name"},
		"tenant":                          {rules{ruleFor("/a")}, rules{ruleFor("/a", func(r *policy.Rule) { r.TenantHeader = "X-T" })}, "tenant_header"},
		"identity":                        {rules{ruleFor("/a", account)}, rules{ruleFor("/a")}, "identity_header"},
		"equivalent identity setting":     {rules{ruleFor("/a", account)}, rules{ruleFor("/a", func(r *policy.Rule) { r.Identity.Headers = []string{"X-Account"} })}, ""},
		"token":                           {rules{ruleFor("/a")}, rules{ruleFor("/a", func(r *policy.Rule) { r.Identity.JWT.Claim = "sub" })}, "identity.jwt"},
		"JWKS URL":                        {rules{ruleFor("/a", token("a", "reject"))}, rules{ruleFor("/a", token("b", "reject"))}, ""},
		"on_invalid":                      {rules{ruleFor("/a", token("a", "reject"))}, rules{ruleFor("/a", token("a", "missing"))}, ""},
		"JWKS URL and on_invalid":         {rules{ruleFor("/a", token("a", "missing"))}, rules{ruleFor("/a", token("b", "reject"))}, "identity.jwt"},
		"scope by route":                  {rules{ruleFor("/a")}, rules{ruleFor("/a", byRoute)}, "scope_by_route"},
		"renamed":                         {rules{ruleFor("/a")}, rules{ruleFor("/a", named("b"))}, ""},
		"renamed with scope_by_route":     {rules{ruleFor("/a", byRoute)}, rules{ruleFor("/a", byRoute, named("b"))}, "scope_by_route"},
		"key source changed":              {rules{ruleFor("/a", derives(policy.KeySource{JSON: "/a"}))}, rules{ruleFor("/a", derives(policy.KeySource{JSON: "/b"}))}, "key_from"},
		"first key source":                {rules{ruleFor("/a")}, rules{ruleFor("/a", derives(policy.KeySource{JSON: "/b"}))}, ""},
		"key source added":                {rules{ruleFor("/a", derives(id, pass))}, rules{ruleFor("/a", derives(id, policy.KeySource{JSON: "/b"}))}, ""},
		"key source removed":              {rules{ruleFor("/a", derives(id, policy.KeySource{JSON: "/b"}))}, rules{ruleFor("/a", derives(id, pass))}, "key_from"},
		"fingerprint window":              {rules{ruleFor("/a", window(time.Second))}, rules{ruleFor("/a", window(time.Minute))}, ""},
		"fingerprint used as key":         {rules{ruleFor("/a", window(time.Second))}, rules{ruleFor("/a", window(time.Second), session)}, "fingerprint"},
		"fingerprint changed":             {rules{ruleFor("/a")}, rules{ruleFor("/a", session)}, "fingerprint"},
		"no longer guarded":               {rules{ruleFor("/a")}, rules{ruleFor("/a", account, withMode(policy.ModeObserve))}, ""},

		"routes reordered":            {rules{ruleFor("/a/b", account), ruleFor("/{rest...}")}, rules{ruleFor("/{rest...}"), ruleFor("/a/b", account)}, ""},
		"unrelated route added":       {rules{ruleFor("/a")}, rules{ruleFor("/a"), ruleFor("/b", account)}, ""},
		"route removed":               {rules{ruleFor("/a"), ruleFor("/b", account)}, rules{ruleFor("/a")}, ""},
		"narrower route added":        {rules{ruleFor("/{rest...}")}, rules{ruleFor("/{rest...}"), ruleFor("/a/b", account)}, "identity_header"},
		"narrower route removed":      {rules{ruleFor("/{rest...}"), ruleFor("/a/b", account)}, rules{ruleFor("/{rest...}")}, "identity_header"},
		"overlapping paths":           {rules{ruleFor("/a/{x}")}, rules{ruleFor("/{x}/b", account)}, "identity_header"},
		"path becomes subtree":        {rules{ruleFor("/A")}, rules{ruleFor("/a/", account)}, "identity_header"},
		"exact path becomes wildcard": {rules{ruleFor("/a/{$}")}, rules{ruleFor("/a/{rest...}", account)}, "identity_header"},
		"partly shadowed subtree":     {rules{ruleFor("/a"), ruleFor("/a/{x}"), ruleFor("/a/")}, rules{ruleFor("/a"), ruleFor("/a/{x}"), ruleFor("/a/", account)}, "identity_header"},
		"query condition":             {rules{ruleFor("/a")}, rules{ruleFor("/a"), ruleFor("/a", withQuery("b=c"), account)}, "identity_header"},
		"host":                        {rules{ruleFor("/a")}, rules{ruleFor("/a"), ruleFor("/a", withHost("b.example"), account)}, "identity_header"},
		"overlapping methods":         {rules{ruleFor("/a")}, rules{ruleFor("/a", account, func(r *policy.Rule) { r.Methods = []string{"PATCH"} })}, "identity_header"},
	} {
		before, _ := New(tc.before)
		after, _ := New(tc.after)
		err := before.CheckReload(after)
		if (err != nil) != (tc.setting != "") || err != nil && !strings.Contains(err.Error(), "]."+tc.setting+": ") {
			t.Errorf("%s: got error %v, want one for setting %q", name, err, tc.setting)
		}
	}
}
