package policy_test

import (
	"slices"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
)

func TestKey(t *testing.T) {
	aliases := func(r *policy.Rule) {
		r.HeaderName = policy.Names{"Idempotency-Key", "X-Idempotency-Key", "Request-Id"}
	}
	short := func(r *policy.Rule) { r.MaxKeyLength = 4 }
	for name, tc := range map[string]struct {
		rule   func(*policy.Rule)
		lines  []string
		want   policy.Key
		reason rejection.Reason
		detail string
	}{
		"absent":                      {lines: []string{"Other: a"}},
		"plain":                       {lines: []string{"Idempotency-Key: abc"}, want: "abc"},
		"name in any case":            {lines: []string{"idempotency-KEY: abc"}, want: "abc"},
		"key is case-sensitive":       {lines: []string{"Idempotency-Key: aBc"}, want: "aBc"},
		"first and last of the range": {lines: []string{"Idempotency-Key: !~"}, want: "!~"},
		"every punctuation":           {lines: []string{"Idempotency-Key: a,b;c=d:e/f\\g'h"}, want: "a,b;c=d:e/f\\g'h"},
		"quote inside":                {lines: []string{`Idempotency-Key: a"b`}, want: `a"b`},
		"one byte":                    {lines: []string{"Idempotency-Key: a"}, want: "a"},
		"at the limit":                {rule: short, lines: []string{"Idempotency-Key: abcd"}, want: "abcd"},
		"over the limit":              {rule: short, lines: []string{"Idempotency-Key: abcde"}, reason: "invalid_key", detail: "longer than 4 characters"},
		"at the default limit":        {lines: []string{"Idempotency-Key: " + strings.Repeat("k", 255)}, want: policy.Key(strings.Repeat("k", 255))},
		"over the default limit":      {lines: []string{"Idempotency-Key: " + strings.Repeat("k", 256)}, reason: "invalid_key", detail: "longer than 255"},
		"empty":                       {lines: []string{"Idempotency-Key: "}, reason: "invalid_key", detail: "is empty"},
		"two lines":                   {lines: []string{"Idempotency-Key: a", "Idempotency-Key: b"}, reason: "invalid_key", detail: "sent 2 times"},
		"two equal lines":             {lines: []string{"Idempotency-Key: a", "Idempotency-Key: a"}, reason: "invalid_key", detail: "sent 2 times"},
		"an empty line and a key":     {lines: []string{"Idempotency-Key: ", "Idempotency-Key: a"}, reason: "invalid_key", detail: "sent 2 times"},
		"two empty lines":             {lines: []string{"Idempotency-Key: ", "Idempotency-Key: "}, reason: "invalid_key", detail: "sent 2 times"},

		"first alias":                   {rule: aliases, lines: []string{"Idempotency-Key: a"}, want: "a"},
		"last alias":                    {rule: aliases, lines: []string{"request-id: a"}, want: "a"},
		"two aliases":                   {rule: aliases, lines: []string{"Idempotency-Key: a", "Request-Id: a"}, want: "a"},
		"two aliases, one quoted":       {rule: aliases, lines: []string{`Idempotency-Key: "a"`, "Request-Id: a"}, want: "a"},
		"two aliases that differ":       {rule: aliases, lines: []string{"Idempotency-Key: a", "Request-Id: A"}, reason: "invalid_key", detail: "different idempotency keys"},
		"two aliases, one repeated":     {rule: aliases, lines: []string{"Idempotency-Key: a", "Request-Id: a", "Request-Id: a"}, reason: "invalid_key", detail: "sent 2 times"},
		"two aliases, one empty":        {rule: aliases, lines: []string{"Idempotency-Key: a", "X-Idempotency-Key: "}, reason: "invalid_key", detail: "is empty"},
		"an alias twice":                {rule: aliases, lines: []string{"Request-Id: a", "Request-Id: b"}, reason: "invalid_key", detail: "sent 2 times"},
		"every alias":                   {rule: aliases, lines: []string{"Idempotency-Key: a", "X-Idempotency-Key: a", "Request-Id: a"}, want: "a"},
		"empty alias":                   {rule: aliases, lines: []string{"Request-Id: "}, reason: "invalid_key", detail: "is empty"},
		"an alias of another rule only": {lines: []string{"X-Idempotency-Key: a"}},

		"space inside":               {lines: []string{"Idempotency-Key: ab c"}, reason: "invalid_key", detail: "at index 2."},
		"space first":                {lines: []string{"Idempotency-Key:  a"}, reason: "invalid_key", detail: "at index 0."},
		"tab":                        {lines: []string{"Idempotency-Key: abc\td"}, reason: "invalid_key", detail: "at index 3."},
		"line feed":                  {lines: []string{"Idempotency-Key: a\nb"}, reason: "invalid_key", detail: "at index 1."},
		"NUL":                        {lines: []string{"Idempotency-Key: \x00"}, reason: "invalid_key", detail: "at index 0."},
		"DEL":                        {lines: []string{"Idempotency-Key: a\x7f"}, reason: "invalid_key", detail: "at index 1."},
		"a byte above ASCII":         {lines: []string{"Idempotency-Key: ab\xe4"}, reason: "invalid_key", detail: "at index 2."},
		"non-ASCII character":        {lines: []string{"Idempotency-Key: abcä"}, reason: "invalid_key", detail: "at index 3."},
		"the last byte 0xff":         {lines: []string{"Idempotency-Key: \xff"}, reason: "invalid_key", detail: "at index 0."},
		"first of two invalid bytes": {lines: []string{"Idempotency-Key: a\x80b c"}, reason: "invalid_key", detail: "at index 1."},
		"length is checked first":    {rule: short, lines: []string{"Idempotency-Key: a bcd"}, reason: "invalid_key", detail: "longer than 4"},
	} {
		t.Run(name, func(t *testing.T) {
			got, rej := newRule(t, tc.rule).Key(headers(tc.lines...))
			wantRejection(t, rej, tc.reason, tc.detail)
			if got != tc.want {
				t.Errorf("got key %q, want %q", got, tc.want)
			}
		})
	}
}

// TestQuotedKey covers RFC 9651, sections 3.3.3 and 4.2.5.
func TestQuotedKey(t *testing.T) {
	const invalid = "not a valid quoted string"
	for name, tc := range map[string]struct {
		value  string
		want   policy.Key
		detail string
	}{
		"whole":                      {value: `"abc"`, want: "abc"},
		"one byte":                   {value: `"a"`, want: "a"},
		"escaped quote":              {value: `"a\"b"`, want: `a"b`},
		"escaped backslash":          {value: `"a\\b"`, want: `a\b`},
		"escaped backslash last":     {value: `"a\\"`, want: `a\`},
		"only escapes":               {value: `"\"\\"`, want: `"\`},
		"at the limit":               {value: `"abcdefgh"`, want: "abcdefgh"},
		"escapes within the limit":   {value: `"\"\"\"\"\"\"\"\""`, want: `""""""""`},
		"over the limit":             {value: `"abcdefghi"`, detail: "longer than 8"},
		"empty":                      {value: `""`, detail: "is empty"},
		"only an opening quote":      {value: `"`, detail: invalid},
		"not closed":                 {value: `"abc`, detail: invalid},
		"closed by an escaped quote": {value: `"ab\"`, detail: invalid},
		"ends in a backslash":        {value: `"ab\`, detail: invalid},
		"invalid escape":             {value: `"ab\n"`, detail: invalid},
		"hexadecimal escape":         {value: `"\x41"`, detail: invalid},
		"Unicode escape":             {value: `"\u0041"`, detail: invalid},
		"epilogue":                   {value: `"abc"x`, detail: invalid},
		"a parameter after":          {value: `"abc";a=1`, detail: invalid},
		"a second string":            {value: `"a","b"`, detail: invalid},
		"a control inside":           {value: "\"a\tb\"", detail: invalid},
		"DEL inside":                 {value: "\"ab\x7f\"", detail: invalid},
		"a byte above ASCII inside":  {value: "\"abc\xc3\xa4\"", detail: invalid},
		"a space inside":             {value: `"a b"`, detail: invalid},
		"a space after an escape":    {value: `"\" b"`, detail: invalid},
		"a space only":               {value: `" "`, detail: invalid},
		"single quotes are literal":  {value: `'abc'`, want: "'abc'"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRule(t, func(r *policy.Rule) { r.MaxKeyLength = 8 })
			got, rej := r.Key(headers("Idempotency-Key: " + tc.value))
			var reason rejection.Reason
			if tc.detail != "" {
				reason = rejection.InvalidKey
			}
			wantRejection(t, rej, reason, tc.detail)
			if got != tc.want {
				t.Errorf("got key %q, want %q", got, tc.want)
			}
		})
	}
}

// TestRejectionDoesNotEchoKey embeds a marker in each kind of invalid key and checks that the
// marker does not appear in the rejection.
func TestRejectionDoesNotEchoKey(t *testing.T) {
	const marker = "SEKRIT"
	for _, value := range []string{
		marker + " x", marker + "\x00", marker + "ä", " " + marker, `"` + marker, `"` + marker + `"x`,
		`"` + marker + `\x"`, "\"" + marker + "\x01\"", `"a b` + marker + `"`, strings.Repeat(marker, 50),
	} {
		for _, lines := range [][]string{{value}, {value, value}} {
			_, rej := newRule(t, nil).Key(policy.Header{"Idempotency-Key": lines})
			if rej == nil {
				t.Errorf("%q was accepted, want a rejection", lines)
				continue
			}
			if strings.Contains(rej.Detail, marker) || strings.Contains(rej.Error(), marker) {
				t.Errorf("the rejection of %q echoes the key: %v", lines, rej)
			}
		}
	}
}

// FuzzKey compares Rule.Key with referenceKey.
func FuzzKey(f *testing.F) {
	for _, seed := range []string{
		"", "abc", `"abc"`, `"a\"b"`, `"a\\"`, `"a\`, `"`, `""`, `"a"b`, `"a b"`, "a b", "a\x00", "ä", "\xff\xfe",
		`"\x"`, "\"\t\"", strings.Repeat("a", 16), strings.Repeat("a", 17), `"` + strings.Repeat(`\\`, 16) + `"`, `a"b"`,
		"a\xc3", "\"\xc3\xa4\"", " a", `"a";p`, "NaN", `"null"`,
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, value string) {
		r := newRule(t, func(r *policy.Rule) { r.MaxKeyLength = 16 })
		key, rej := r.Key(headers("Idempotency-Key: " + value))
		want, ok := referenceKey(value, 16)
		if (rej == nil) != ok || string(key) != want {
			t.Errorf("Key(%q) = %q, %v; want %q, %v", value, key, rej, want, ok)
		}
		if rej != nil && (rej.Reason != rejection.InvalidKey || rej.Detail == "" || rej.RetryAfter != 0) {
			t.Errorf("Key(%q) rejected with %#v, want invalid_key with a detail and no RetryAfter", value, rej)
		}
		if rej == nil {
			if again, _ := r.Key(headers("Idempotency-Key: " + quote(string(key)))); again != key {
				t.Errorf("quoting key %q changed it to %q", key, again)
			}
		}
	})
}

// placeholders are what programming languages print for an unset variable. They are invalid keys.
var placeholders = []string{
	"undefined", "null", "None", "nil", "<nil>", "NaN", "[object Object]",
	"00000000-0000-0000-0000-000000000000",
}

// referenceKey is a slow but simple key parser that uses a table of the allowed characters.
func referenceKey(value string, limit int) (key string, ok bool) {
	const printable = "!\"#$%&'()*+,-./0123456789:;<=>?@ABCDEFGHIJKLMNOPQRSTUVWXYZ[\\]^_`abcdefghijklmnopqrstuvwxyz{|}~"
	if slices.Contains(placeholders, strings.Trim(value, `"`)) {
		return "", false
	}
	if strings.HasPrefix(value, `"`) {
		var parts []string
		for rest := value[1:]; rest != `"`; rest = rest[len(parts[len(parts)-1]):] {
			i := slices.IndexFunc(strings.Split(printable, ""), func(c string) bool {
				return c != `"` && c != `\` && strings.HasPrefix(rest, c)
			})
			switch {
			case i >= 0:
				parts = append(parts, rest[:1])
			case strings.HasPrefix(rest, `\"`), strings.HasPrefix(rest, `\\`):
				parts = append(parts, rest[:2])
			default:
				return "", false
			}
			key += parts[len(parts)-1][len(parts[len(parts)-1])-1:]
		}
		value = key
	}
	if value == "" || len(value) > limit {
		return "", false
	}
	for i := range len(value) {
		if !strings.Contains(printable, value[i:i+1]) {
			return "", false
		}
	}
	return value, true
}

func quote(s string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(s) + `"`
}
