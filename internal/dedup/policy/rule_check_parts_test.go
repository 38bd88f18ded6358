package policy_test

import (
	"slices"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
)

// TestRulePartsChecked: each change makes exactly one thing wrong, said at its place.
func TestRulePartsChecked(t *testing.T) {
	derive := func(sources ...policy.KeySource) func(*policy.Rule) {
		return func(r *policy.Rule) { r.MissingHeader, r.KeyFrom = policy.MissingDerive, sources }
	}
	token := func(change func(*policy.JWT)) func(*policy.Rule) {
		return func(r *policy.Rule) {
			r.Identity.JWT.Claim, r.Identity.JWT.SecretFile = "sub", "/secret"
			change(&r.Identity.JWT)
		}
	}
	codes := func(reason policy.Reason, code string) func(*policy.Rule) {
		return func(r *policy.Rule) { r.Errors.Codes = map[policy.Reason]string{reason: code} }
	}
	header, window := policy.KeySource{Header: "X-Event"}, policy.KeySource{Fingerprint: time.Second}
	clicks := func(change func(*policy.Rule)) func(*policy.Rule) {
		return func(r *policy.Rule) { derive(header, window)(r); change(r) }
	}
	compares := func(body policy.BodyMode, ignore ...string) func(*policy.Rule) {
		return func(r *policy.Rule) { r.Fingerprint.Body, r.Fingerprint.Ignore = body, ignore }
	}
	for _, tc := range []struct {
		change func(*policy.Rule)
		path   string // "" when nothing is wrong
	}{
		{derive(header, policy.KeySource{JSON: "/id"}, policy.KeySource{Query: "id"}, policy.KeySource{Form: "id"}), ""},
		{clicks(func(*policy.Rule) {}), "key_from[1].fingerprint"},
		{clicks(func(r *policy.Rule) { r.TenantHeader = "X-T" }), "key_from[1].fingerprint"},
		{clicks(func(r *policy.Rule) { r.IdentityHeader = "X-A" }), ""},
		{clicks(func(r *policy.Rule) { r.Identity.JWT.Claim, r.Identity.JWT.SecretFile = "sub", "/secret" }), ""},
		{clicks(func(r *policy.Rule) { r.Fingerprint.Headers = []string{"X-A"} }), ""},
		{clicks(func(r *policy.Rule) { r.Fingerprint.Cookies = []string{"session"} }), ""},
		{clicks(func(r *policy.Rule) { r.Fingerprint.Enabled = false }), "key_from[1].fingerprint"},
		{derive(), "key_from"},
		{func(r *policy.Rule) { r.KeyFrom = []policy.KeySource{header} }, "key_from"},
		{derive(policy.KeySource{Header: "Host"}), "key_from[0].header"},
		{derive(header, policy.KeySource{}), "key_from[1]"},
		{derive(policy.KeySource{Header: "X-A", Query: "a"}), "key_from[0]"},
		{derive(policy.KeySource{Header: "X A"}), "key_from[0].header"},
		{derive(policy.KeySource{Header: "idempotency-key"}), "key_from[0].header"},
		{derive(policy.KeySource{JSON: "id"}), "key_from[0].json"},
		{derive(policy.KeySource{JSON: "/a~2"}), "key_from[0].json"},
		{func(r *policy.Rule) { derive(policy.KeySource{Fingerprint: -time.Second})(r); r.IdentityHeader = "X-A" }, "key_from[0].fingerprint"},
		{func(r *policy.Rule) { derive(window, header)(r); r.IdentityHeader = "X-A" }, "key_from[0].fingerprint"},

		{token(func(*policy.JWT) {}), ""},
		{token(func(j *policy.JWT) { j.SecretFile = "" }), "identity.jwt"},
		{token(func(j *policy.JWT) { j.JWKSFile = "/keys" }), "identity.jwt"},
		{token(func(j *policy.JWT) { j.Claim = "" }), "identity.jwt"},
		{token(func(j *policy.JWT) { j.OnInvalid = "pass" }), "identity.jwt.on_invalid"},
		{token(func(j *policy.JWT) { j.SecretFile, j.JWKSURL = "", "id.example.com" }), "identity.jwt.jwks_url"},
		{token(func(j *policy.JWT) { j.SecretFile, j.JWKSURL = "", "https://user:password@id.example.com/" }), "identity.jwt.jwks_url"},
		{func(r *policy.Rule) { token(func(*policy.JWT) {})(r); r.Identity.Headers = []string{"authorization"} }, "identity.headers"},
		{func(r *policy.Rule) { token(func(*policy.JWT) {})(r); r.HeaderName = policy.Names{"Authorization"} }, "header_name"},

		{codes(policy.ReasonKeyReuse, "IDEMPOTENCY_CONFLICT"), ""},
		{codes("key_resue", "X"), "errors.codes.key_resue"},
		{codes(policy.ReasonKeyReuse, ""), "errors.codes.key_reuse"},
		{codes(policy.ReasonKeyReuse, "A B"), "errors.codes.key_reuse"},
		{func(r *policy.Rule) { r.Errors.Format = "xml" }, "errors.format"},

		{compares(policy.BodyJSON, "/a/0", "/x~1y", "x", "*.x"), ""},
		{compares(policy.BodyJSON, "x", "/a~2"), "fingerprint.ignore[1]"},
		{compares(policy.BodyAuto, "x", "*.x"), ""},
		{compares(policy.BodyAuto, "/a"), "fingerprint.ignore[0]"},
		{compares(policy.BodyExact, "x"), "fingerprint.ignore[0]"},
		{compares(policy.BodyAuto, "x.*"), "fingerprint.ignore[0]"},
		{compares(policy.BodyAuto, "*"), "fingerprint.ignore[0]"},
		{compares(policy.BodyAuto, ""), "fingerprint.ignore[0]"},
		{func(r *policy.Rule) { r.Fingerprint.Cookies = []string{"a", "a"} }, "fingerprint.cookies[1]"},
		{func(r *policy.Rule) { r.Fingerprint.Cookies = []string{"a=b"} }, "fingerprint.cookies[0]"},
		{func(r *policy.Rule) { r.Fingerprint.Enabled, r.Fingerprint.Headers = false, []string{"X-A"} }, "fingerprint.enabled"},

		{func(r *policy.Rule) { r.InFlight = "queue" }, "in_flight"},
		{func(r *policy.Rule) { r.WaitTimeout = 0 }, "wait_timeout"},
		{func(r *policy.Rule) { r.ReplayAuth.URL = "auth:9000" }, "replay_auth.url"},
		{func(r *policy.Rule) { r.ReplayAuth.URL = "http://user@auth:9000" }, "replay_auth.url"},
		{func(r *policy.Rule) { r.ReplayAuth.Timeout = 0 }, "replay_auth.timeout"},
		{func(r *policy.Rule) { r.MaxLiveKeysPerScope = -1 }, "max_live_keys_per_scope"},
	} {
		r := rule(t, nil)
		tc.change(r)
		var got, want []string
		for _, f := range r.Validate() {
			got = append(got, f.Path)
		}
		if tc.path != "" {
			want = []string{tc.path}
		}
		if !slices.Equal(got, want) {
			t.Errorf("faults at %q, want %q", got, want)
		}
	}
}
