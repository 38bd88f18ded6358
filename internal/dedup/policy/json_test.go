package policy_test

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
)

// jsonFingerprint returns the fingerprint of a body with fingerprint.body set to "json".
func jsonFingerprint(body string, ignore ...string) policy.FullFingerprint {
	f := policy.FingerprintRule{Enabled: true, Parts: []policy.Part{policy.PartBody}, Body: policy.BodyJSON, Ignore: ignore}
	return f.Of(selector.Request{Method: "POST", Target: "/x", Header: headers(), Body: []byte(body)})
}

// exactFingerprint returns the fingerprint of a body with fingerprint.body set to "exact".
func exactFingerprint(body string) policy.FullFingerprint {
	f := policy.FingerprintRule{Enabled: true, Parts: []policy.Part{policy.PartBody}, Body: policy.BodyExact}
	return f.Of(selector.Request{Method: "POST", Target: "/x", Header: headers(), Body: []byte(body)})
}

func TestFingerprintOfJSON(t *testing.T) {
	nested := func(n int, inside string) string {
		return strings.Repeat(`{"a":[`, n/2) + inside + strings.Repeat(`]}`, n/2)
	}
	for name, tc := range map[string]struct {
		a, b string
		same bool
	}{
		"white space":               {`{"a":1,"b":[1,2]}`, " {\t\"a\" : 1 ,\r\n\"b\" : [ 1 , 2 ] } \n", true},
		"order of members":          {`{"a":1,"b":2}`, `{"b":2,"a":1}`, true},
		"order of elements":         {`[1,2]`, `[2,1]`, false},
		"null or nothing":           {`{"a":null}`, `{}`, false},
		"name and value swapped":    {`{"a":"b"}`, `{"b":"a"}`, false},
		"array or object":           {`[]`, `{}`, false},
		"string or number":          {`{"a":"1"}`, `{"a":1}`, false},
		"big integers":              {`{"amount":9007199254740993}`, `{"amount":9007199254740992}`, false},
		"number format":             {`[1]`, `[1.0]`, false},
		"exponent":                  {`[10]`, `[1e1]`, false},
		"escapes":                   {`{"a\/b\u0041\n":"\u00e9\ud83d\ude00\"\\\b\f\r\t"}`, "{\"a/bA\\u000a\":\"é😀\\u0022\\u005C\\u0008\\u000C\\u000d\\u0009\"}", true},
		"escaped names are sorted":  {`{"\u0062":1,"a":2}`, `{"a":2,"b":1}`, true},
		"zero byte":                 {`["\u0000"]`, `[""]`, false},
		"empty name":                {`{"":1,"a":2}`, `{"a":2,"":1}`, true},
		"a scalar":                  {`1`, " 1\n", true},
		"lone surrogates":           {`["\ud800"]`, `["\ud801"]`, false},
		"lone surrogate and U+FFFD": {`["\ud800"]`, `["\ufffd"]`, false},
		"invalid UTF-8":             {"[\"\xff\"]", "[\"\xfe\"]", false},
		"invalid UTF-8 and U+FFFD":  {"[\"\xff\"]", `["\ufffd"]`, false},
		"duplicate names":           {`{"a":1,"a":2}`, `{"a":2,"a":1}`, false},
		"duplicate or the last":     {`{"a":1,"a":2}`, `{"a":2}`, false},
		"duplicate, escaped":        {`{"a":1,"\u0061":2}`, `{"\u0061":2,"a":1}`, false},
		"duplicate, deep":           {`[{"b":{"a":1,"a":2},"c":1}]`, `[{"c":1,"b":{"a":1,"a":2}}]`, false},
		"brackets in strings":       {`["` + strings.Repeat(`[\"`, 300) + `"]`, ` ["` + strings.Repeat(`[\"`, 300) + `"]`, true},
		"maximum depth":             {nested(200, "1"), nested(200, " 1"), true},
		"too deep":                  {nested(202, "1"), nested(202, " 1"), false},
		"far too deep":              {strings.Repeat("[", 1<<20), strings.Repeat("[", 1<<20) + " ", false},
		"a byte order mark":         {"\ufeff{}", "{}", true},
		"nothing":                   {"", " ", false},
		"not JSON":                  {"a=1&b=2", "b=2&a=1", false},
		"two values":                {`{} {}`, `{}{}`, false},
		"all number formats":        {`[-0.5e+10,1E-2,0,0.0,123.456e7]`, "[\n-0.5e+10, 1E-2, 0, 0.0, 123.456e7]", true},
	} {
		t.Run(name, func(t *testing.T) {
			if got := jsonFingerprint(tc.a) == jsonFingerprint(tc.b); got != tc.same {
				t.Errorf("%.200q and %.200q: same %v, want %v", tc.a, tc.b, got, tc.same)
			}
		})
	}
}

// If fingerprints of JSON bodies changed, retries would be rejected after an upgrade. The expected
// value comes from an independent implementation.
func TestFingerprintOfJSONIsGolden(t *testing.T) {
	got := jsonFingerprint(`{"b": [1, "x\n", null, true, false, {}], "a": {"y": -1.5e3, "x": "é"}, "t": 0}`, "/t")
	if got := hex.EncodeToString(got[:]); got != "8f22278672d9749b36f8e27074f565c7b546bbd6fdb9c977518242e306341a2d" {
		t.Errorf("fingerprint changed to %s; retries would be rejected after an upgrade", got)
	}
}

// Invalid or ambiguous JSON is compared byte by byte, as if fingerprint.body were "exact".
func TestFingerprintFallsBackToBytes(t *testing.T) {
	for body, falls := range map[string]bool{
		"": true, "{": true, "a=1": true, `{"a":1,"a":2}`: true, "\xff": true, `["\ud800"]`: true, strings.Repeat("[", 201) + strings.Repeat("]", 201): true,
		"{}": false, "1": false, `""`: false,
	} {
		if got := jsonFingerprint(body) == exactFingerprint(body); got != falls {
			t.Errorf("%q is compared byte by byte: %v, want %v", body, got, falls)
		}
	}
}

func TestFingerprintIgnoresJSONPointers(t *testing.T) {
	for name, tc := range map[string]struct {
		ignore []string
		a, b   string
		same   bool
	}{
		"a member":                {[]string{"/t"}, `{"a":1,"t":1}`, `{"t":2,"a":1}`, true},
		"a member or none":        {[]string{"/t"}, `{"a":1,"t":1}`, `{"a":1}`, true},
		"the only member":         {[]string{"/t"}, `{"t":1}`, `{}`, true},
		"sibling of the member":   {[]string{"/t"}, `{"a":1,"t":1}`, `{"a":2,"t":1}`, false},
		"the same name deeper":    {[]string{"/t"}, `{"a":{"t":1}}`, `{"a":{"t":2}}`, false},
		"a deep member":           {[]string{"/a/b/t"}, `{"a":{"b":{"t":1,"u":1}}}`, `{"a":{"b":{"u":1}}}`, true},
		"an element":              {[]string{"/0"}, `[1,2]`, `[3,2]`, true},
		"an element or none":      {[]string{"/1"}, `[1,2]`, `[1]`, true},
		"elements after it count": {[]string{"/0"}, `[1,2]`, `[1,3]`, false},
		"an index with a zero":    {[]string{"/00"}, `[1]`, `[2]`, false},
		"after the last":          {[]string{"/-"}, `[1]`, `[2]`, false},
		"slash and tilde":         {[]string{"/a~1b~0c"}, `{"a/b~c":1}`, `{"a/b~c":2}`, true},
		"a tilde and a one":       {[]string{"/~01"}, `{"~1":1,"/":1}`, `{"~1":2,"/":1}`, true},
		"an empty name":           {[]string{"/"}, `{"":1}`, `{}`, true},
		"a missing target":        {[]string{"/x/y/z", "/a/b"}, `{"a":1}`, ` {"a":1}`, true},
		"a scalar as parent":      {[]string{"/a/b"}, `{"a":1}`, `{"a":2}`, false},
		"two":                     {[]string{"/t", "/u"}, `{"t":1,"u":2,"a":3}`, `{"a":3}`, true},
		"one within the other":    {[]string{"/t/x", "/t"}, `{"t":{"x":1,"y":2}}`, `{}`, true},
		"not JSON":                {[]string{"/t"}, `{"t":1`, `{"t":2`, false},
		"ignored duplicate":       {[]string{"/t"}, `{"t":1,"t":2}`, `{"t":1,"t":3}`, false},
		"ignored lone surrogate":  {[]string{"/t"}, `{"t":"\ud800"}`, `{}`, false},
		"ignored large value":     {[]string{"/t"}, `{"t":[` + strings.Repeat("1,", 10_000) + `1]}`, `{}`, true},
	} {
		t.Run(name, func(t *testing.T) {
			if got := jsonFingerprint(tc.a, tc.ignore...) == jsonFingerprint(tc.b, tc.ignore...); got != tc.same {
				t.Errorf("%.200q and %.200q without %q: same %v, want %v", tc.a, tc.b, tc.ignore, got, tc.same)
			}
		})
	}
}

// BenchmarkFingerprintOfJSON measures worst-case bodies of 1 MiB.
func BenchmarkFingerprintOfJSON(b *testing.B) {
	var objects, members strings.Builder
	for i := objects.Len(); objects.Len() < 1<<20; i++ {
		fmt.Fprintf(&objects, `,{"id":%d,"name":"n\u00e4me %d","tags":["b","a"],"amount":12.50,"done":false}`, i, i)
	}
	for i := 0; members.Len() < 1<<20; i++ {
		fmt.Fprintf(&members, `,"%x":%d`, uint32(i)*2654435761, i%10)
	}
	for name, body := range map[string]string{
		"objects":  "[" + objects.String()[1:] + "]",
		"members":  "{" + members.String()[1:] + "}",
		"numbers":  "[" + strings.Repeat("1,", 1<<19-1) + "1]",
		"deep":     strings.Repeat(`{"b":`, 199) + "[" + strings.Repeat("1,", 1<<19-2000) + "1]" + strings.Repeat(`,"a":1}`, 199),
		"exact":    "x" + strings.Repeat("1,", 1<<19-1),
		"oneSmall": `{"amount":1999,"currency":"eur","customer":"cus_123"}`,
	} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(body)))
			b.ReportAllocs()
			for b.Loop() {
				jsonFingerprint(body, "/timestamp")
			}
		})
	}
}
