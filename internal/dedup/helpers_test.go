package dedup_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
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

// newRule returns the default rule as modified by the callback. It fails the test if the modified
// rule is invalid.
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

// allBytes returns all 256 byte values in order.
func allBytes() []byte {
	b := make([]byte, 256)
	for i := range b {
		b[i] = byte(i)
	}
	return b
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shortRule returns a rule that uses the short lease and TTL defined for these tests.
func shortRule(t testing.TB) *policy.Rule {
	return newRule(t, func(r *policy.Rule) { r.Lease, r.TTL, r.UnknownTTL = lease, ttl, ttl })
}

// newOperation returns the operation of a POST request with the given key and body.
func newOperation(t testing.TB, r *policy.Rule, key, body string) policy.Operation {
	t.Helper()
	scope, rej := r.Scope(nil, nil)
	if rej != nil {
		t.Fatal(rej)
	}
	op, rej := r.Operation(scope, policy.Key(key), selector.Request{Method: "POST", Target: "/payments", Body: []byte(body)})
	if rej != nil {
		t.Fatal(rej)
	}
	return op
}

// withStore runs a test with an in-memory store and the fake clock of testing/synctest.
func withStore(t *testing.T, run func(t *testing.T, store driver.Store)) {
	synctest.Test(t, func(t *testing.T) {
		store := memstore.Open(memstore.DefaultConfig())
		defer store.Close()
		run(t, store)
	})
}

// outcome summarizes a decision as a short string.
func outcome(d dedup.Decision) string {
	switch {
	case d.Claim != nil && d.Claim.TookOver():
		return "taken over"
	case d.Claim != nil:
		return "claimed"
	case d.Replay != nil:
		return "replayed"
	default:
		return string(d.Rejection.Reason)
	}
}
