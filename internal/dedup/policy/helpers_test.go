package policy_test

import (
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
)

// headers builds a policy.Header from "Name: value" lines. As in net/http, names are
// case-insensitive and values keep their order.
func headers(lines ...string) policy.Header {
	h := policy.Header{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		h.Add(name, value)
	}
	return h
}

// newRule returns the default rule after applying change to it, unless change is nil. It fails the
// test if the resulting rule is invalid.
func newRule(t testing.TB, change func(*policy.Rule)) *policy.Rule {
	t.Helper()
	r := policy.DefaultRule()
	r.Name, r.Path = "payments", "/payments"
	if change != nil {
		change(&r)
	}
	for _, f := range r.Validate() {
		t.Errorf("invalid test rule: %s: %s", f.Path, f.Message)
	}
	return &r
}

// wantRejection checks that the rejection has the given reason and that its detail contains
// fragment. If reason is empty, wantRejection expects no rejection.
func wantRejection(t testing.TB, got *rejection.Rejection, reason rejection.Reason, fragment string) {
	t.Helper()
	switch {
	case got == nil && reason == "":
	case got == nil:
		t.Errorf("got no rejection, want %s", reason)
	case got.Reason != reason:
		t.Errorf("got rejection %v, want reason %q", got, reason)
	case !strings.Contains(got.Detail, fragment):
		t.Errorf("detail %q does not contain %q", got.Detail, fragment)
	}
}
