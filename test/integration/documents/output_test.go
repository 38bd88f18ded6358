//go:build unix

package documents

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"testing"
)

// volatile lists the values that vary between runs, each with its placeholder.
var volatile = []struct {
	re          *regexp.Regexp
	placeholder string
}{
	{regexp.MustCompile(`127\.0\.0\.1:\d+`), "127.0.0.1:PORT"},
	{regexp.MustCompile(`\b(Mon|Tue|Wed|Thu|Fri|Sat|Sun), \d\d \w{3} \d{4} [\d:]{8} GMT`), "DATE"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:]{8}(\.\d+)?(Z|[+-]\d\d:?\d\d)`), "TIME"},
	{regexp.MustCompile(`\bpay_[a-z0-9]{10}\b`), "PAYMENT"},
	{regexp.MustCompile(`\b(Content-Length|Retry-After|Retry-After-Ms): \d+`), "$1: N"},
	{regexp.MustCompile(`"(lease_left_seconds|ttl_left_seconds|size_bytes)": ?[\d.]+`), `"$1":N`},
	{regexp.MustCompile(`"instance": ?"[^"]*"`), `"instance":"INSTANCE"`},
	{regexp.MustCompile(`\b\d+h\d+m\d+s\b`), "DURATION"},
	{regexp.MustCompile(`\b[A-Za-z0-9_-]{43}\b`), "HASH"},
	{regexp.MustCompile(`[ \t\r]+(\n|$)`), "$1"},
}

// mask replaces the volatile values in text with placeholders. It also compacts JSON.
func mask(text string) string {
	var compact bytes.Buffer
	if json.Compact(&compact, []byte(text)) == nil {
		text = compact.String()
	}
	for _, v := range volatile {
		text = v.re.ReplaceAllString(text, v.placeholder)
	}
	return strings.TrimSpace(text)
}

// matches reports whether output matches the documented text, in which "…" is a wildcard.
func matches(documented, output string) bool {
	parts := strings.Split(mask(documented), "…")
	for i, p := range parts {
		parts[i] = regexp.QuoteMeta(p)
	}
	return regexp.MustCompile(`(?s)^` + strings.Join(parts, `.*`) + `$`).MatchString(mask(output))
}

var paymentIDRE = regexp.MustCompile(`\bpay_[a-z0-9]{10}\b`)

// samePayments reports whether the documented payment IDs map one-to-one to the actual IDs, across
// all blocks so far. This verifies that a replay has the same ID as the original response.
func (s *session) samePayments(documented, output string) bool {
	documentedIDs, actualIDs := paymentIDRE.FindAllString(documented, -1), paymentIDRE.FindAllString(output, -1)
	if len(documentedIDs) != len(actualIDs) {
		return strings.Contains(documented, "…")
	}
	for i, p := range documentedIDs {
		for known, actual := range s.payments {
			if (known == p) != (actual == actualIDs[i]) {
				return false
			}
		}
		s.payments[p] = actualIDs[i]
	}
	return true
}

// TestMatches verifies that masking and wildcards don't hide real differences.
func TestMatches(t *testing.T) {
	for _, test := range []struct {
		documented, output string
		same               bool
	}{
		{`{"charges": 2}`, `{"charges":2}`, true},
		{`{"charges":2}`, `{"charges":3}`, false},
		{"201\n…\nDate: Mon, 30 Nov 2026 18:58:19 GMT\n", "201\nServer: x\nDate: Tue, 01 Dec 2026 00:00:00 GMT\n", true},
		{"201\n", "201\nmore\n", false},
		{"", "a response", false},
		{"{…}", "{}", true},
	} {
		if matches(test.documented, test.output) != test.same {
			t.Errorf("matches(%q, %q) = %t, want %t", test.documented, test.output, !test.same, test.same)
		}
	}
	s := &session{payments: map[string]string{}}
	if !s.samePayments("pay_aaaaaaaaaa", "pay_bbbbbbbbbb") || s.samePayments("pay_aaaaaaaaaa", "pay_cccccccccc") {
		t.Error("samePayments does not map a documented ID to exactly one actual ID")
	}
	if s.samePayments("pay_zzzzzzzzzz", "pay_bbbbbbbbbb") {
		t.Error("samePayments accepted one actual ID for two documented IDs")
	}
}
