package router

import (
	"net/http/httptest"
	"testing"

	"idemproxy/internal/dedup/policy"
)

func TestWebhookForWholeHostIgnoresOtherSites(t *testing.T) {
	rule := policy.DefaultRule()
	rule.Name, rule.Host, rule.Path = "hooks", "hooks.example.com", "/"
	rule.OnUnknownOutcome, rule.Fingerprint.Enabled = policy.UnknownRelease, false // as in the preset
	routes, errs := New([]policy.Rule{rule})
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	for host, want := range map[string]bool{"www.example.com": false, "hooks.example.com": false, "127.0.0.1:8080": true, "idemproxy": true} {
		var form Fields
		if got := routes.MissedHost(httptest.NewRequest("POST", "http://"+host+"/login", nil), form) != nil; got != want {
			t.Errorf("%s: got missed = %v, want %v", host, got, want)
		}
	}
}
