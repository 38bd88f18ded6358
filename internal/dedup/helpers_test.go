package dedup_test

import (
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// headers makes a dedup.Header of "Name: value" lines, as net/http would: names have no
// case, the values of one name keep their order.
func headers(lines ...string) policy.Header {
	h := map[string][]string{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		h[strings.ToLower(name)] = append(h[strings.ToLower(name)], value)
	}
	return func(name string) []string { return h[strings.ToLower(name)] }
}

// rule is the default rule as changed, and valid.
func rule(t testing.TB, change func(*policy.Rule)) *policy.Rule {
	t.Helper()
	r := policy.DefaultRule()
	r.Name, r.Path = "payments", "/payments"
	if change != nil {
		change(&r)
	}
	for _, f := range r.Validate() {
		t.Errorf("the rule of this test is wrong: %s: %s", f.Path, f.Message)
	}
	return &r
}

// allBytes is every byte value once.
func allBytes() []byte {
	b := make([]byte, 256)
	for i := range b {
		b[i] = byte(i)
	}
	return b
}
