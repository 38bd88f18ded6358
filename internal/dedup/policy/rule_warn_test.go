package policy_test

import (
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

func TestSettingsWithoutEffect(t *testing.T) {
	off := func(r *policy.Rule) { r.Fingerprint.Enabled = false }
	for _, tc := range []struct {
		path  string
		set   func(*policy.Rule)
		needs func(*policy.Rule)
	}{
		{"wait_timeout", func(r *policy.Rule) { r.WaitTimeout++ }, func(r *policy.Rule) { r.InFlight = policy.InFlightWait }},
		{"replay_auth.timeout", func(r *policy.Rule) { r.ReplayAuth.Timeout++ }, func(r *policy.Rule) { r.ReplayAuth.URL = "http://a" }},
		{"identity.on_missing", func(r *policy.Rule) { r.Identity.OnMissing = policy.IdentityAnonymous }, func(r *policy.Rule) { r.Identity.Headers = []string{"X-A"} }},
		{"identity.on_missing", func(r *policy.Rule) { r.Identity.OnMissing = policy.IdentityAnonymous }, func(r *policy.Rule) { r.Identity.JWT.Claim = "sub" }},
		{"identity.jwt.on_invalid", func(r *policy.Rule) { r.Identity.JWT.OnInvalid = policy.InvalidMissing }, func(r *policy.Rule) { r.Identity.JWT.Claim = "sub" }},
		{"max_scope_length", func(r *policy.Rule) { r.MaxScopeLength++ }, func(r *policy.Rule) { r.TenantHeader = "X-T" }},
		{"cors.credentials", func(r *policy.Rule) { r.CORS.Credentials = true }, func(r *policy.Rule) { r.CORS.Origins = []string{"https://a"} }},
		{"fingerprint.body", func(r *policy.Rule) { r.Fingerprint.Body, r.Fingerprint.Parts = policy.BodyJSON, []policy.Part{"path"} }, func(r *policy.Rule) { r.Fingerprint.Parts = []policy.Part{"body"} }},
		{"fingerprint.parts", func(r *policy.Rule) { off(r); r.Fingerprint.Parts = []policy.Part{"body"} }, func(r *policy.Rule) { r.Fingerprint.Enabled = true }},
		{"mismatch_status", func(r *policy.Rule) { off(r); r.MismatchStatus = 409 }, func(r *policy.Rule) { r.Fingerprint.Enabled = true }},
	} {
		r := rule(t, tc.set)
		if got := r.IneffectiveSettings(); len(got) != 1 || got[0].Path != tc.path || !strings.HasPrefix(got[0].Message, "has no effect") {
			t.Errorf("%s: %v", tc.path, got)
		}
		if tc.needs(r); len(r.IneffectiveSettings()) > 0 {
			t.Errorf("%s, with what it needs: %v", tc.path, r.IneffectiveSettings())
		}
	}
	if got := rule(t, nil).IneffectiveSettings(); len(got) > 0 {
		t.Errorf("the defaults: %v", got)
	}
}
