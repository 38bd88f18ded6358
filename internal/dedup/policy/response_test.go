package policy_test

import (
	"bytes"
	"compress/gzip"
	"net/textproto"
	"strconv"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

func gzipped(text string) string {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	z.Write([]byte(text))
	z.Close()
	return b.String()
}

func TestReleaseIfJSON(t *testing.T) {
	rule := policy.Rule{ReleaseIf: []policy.ValueCondition{
		{JSON: "/result", Equals: "later"}, {JSON: "/errors/0/code", Equals: "8"}, {JSON: "/ok", Equals: "false"},
	}}
	const later = `{"result":"later"}`
	zipped := gzipped(later)
	for name, tc := range map[string]struct {
		encoding, body string
		want           bool
	}{
		"string":               {"", later, true},
		"escaped string":       {"", "\ufeff { \"result\" : \"l\\u0061ter\" }\n", true},
		"number":               {"", `{"errors":[{"code": 8 }]}`, true},
		"number as a string":   {"", `{"errors":[{"code":"8"}]}`, true},
		"boolean":              {"identity", `{"ok": false }`, true},
		"gzip":                 {"GZIP", zipped, true},
		"other value":          {"", `{"result":"Later","ok":true,"errors":[{"code":8.0},{"code":8}]}`, false},
		"other type":           {"", `{"result":["later"],"ok":null}`, false},
		"other place":          {"", `{"previous":{"result":"later"}}`, false},
		"empty":                {"", "", false},
		"duplicate name first": {"", `{"result":"later","result":"paid"}`, false},
		"duplicate name last":  {"", `{"result":"paid","r\u0065sult":"later"}`, false},
		"invalid UTF-8":        {"", "{\"result\":\"later\",\"x\":\"\xff\"}", false},
		"trailing garbage":     {"", later + "Warning", false},
		"second value":         {"", later + `{"result":"paid"}`, false},
		"truncated":            {"", `{"result":"later",`, false},
		"unknown encoding":     {"br", later, false},
		"undeclared gzip":      {"", zipped, false},
		"not gzip":             {"gzip", later, false},
		"truncated gzip":       {"gzip", zipped[:len(zipped)-1], false},
		"second gzip member":   {"gzip", zipped + gzipped(`{"result":"paid"}`), false},
		"gzip bomb":            {"gzip", gzipped(later + strings.Repeat(" ", 1<<20)), false},
	} {
		header := textproto.MIMEHeader{"Content-Encoding": strings.Fields(tc.encoding)}
		if got := rule.Examine(policy.Response{Header: header, Body: []byte(tc.body)}).ReleaseIf; got != tc.want {
			t.Errorf("%s: ReleaseIf = %v, want %v", name, got, tc.want)
		}
	}
}

func TestReleaseIfHeader(t *testing.T) {
	rule := policy.Rule{ReleaseIf: []policy.ValueCondition{{Header: "grpc-status", Equals: "8"}}}
	for _, tc := range []struct {
		header, trailer string // values, separated by spaces
		want            bool
	}{
		{"8", "", true},
		{"", "8", true},
		{"8 8", "8", true},
		{"", "", false},
		{"18", "", false},
		{"8 0", "", false},
		{"0 8", "", false},
		{"8,0", "", false},
		{"8", "0", false},
		{"0", "8", false},
	} {
		header, trailer := textproto.MIMEHeader{"Grpc-Status": strings.Fields(tc.header)}, textproto.MIMEHeader{"Grpc-Status": strings.Fields(tc.trailer)}
		if got := rule.Examine(policy.Response{Header: header, Trailer: trailer}).ReleaseIf; got != tc.want {
			t.Errorf("header %q, trailer %q: ReleaseIf = %v, want %v", tc.header, tc.trailer, got, tc.want)
		}
	}
}

// isError reports whether a 200 matches the rule's error_if.
func isError(rule *policy.Rule, header, trailer policy.Header, body []byte) bool {
	return rule.Examine(policy.Response{Status: 200, Header: header, Trailer: trailer, Body: body}).ErrorIf
}

func TestErrorIfWithoutEquals(t *testing.T) {
	rule := policy.Rule{ErrorIf: []policy.ValueCondition{{JSON: "/error"}, {Header: "X-Error"}}}
	for value, want := range map[string]bool{
		`null`: false, `false`: false, `0`: false, `0.0`: false, `[]`: false, `{}`: false,
		`true`: true, `-1`: true, `["db", 1]`: true, `[null]`: true, `{"code": 0}`: true,
	} {
		quoted := strconv.Quote(value)
		inBody := isError(&rule, nil, nil, []byte(`{"error": `+value+`}`))
		inString := isError(&rule, nil, nil, []byte(`{"error": `+quoted+`}`))
		inHeader := isError(&rule, headers("X-Error: "+value), nil, nil)
		inTrailer := isError(&rule, nil, headers("X-Error: "+value), nil)
		if inBody != want || inString != want || inHeader != want || inTrailer != want {
			t.Errorf("%s: got %t in the body, %t in a string, %t in a header, and %t in a trailer, want %t",
				value, inBody, inString, inHeader, inTrailer, want)
		}
	}
	for _, body := range []string{
		``, `{}`, `{"error": ""}`, `{"error": [ ]}`, `{"data": {"error": 1}}`, `[{"error": 1}]`, `{"error": 0, "error": 1}`, `{"error": 1`,
	} {
		if isError(&rule, headers("X-Error: "), nil, []byte(body)) {
			t.Errorf("%s matches", body)
		}
	}
}

func TestErrorIfInGuarantee(t *testing.T) {
	const match = "2xx with /error/code = 13"
	for onUnknown, wantTwice := range map[policy.UnknownOutcome]bool{policy.UnknownHold: false, policy.UnknownAtLeastOnce: true} {
		g := newRule(t, func(r *policy.Rule) {
			r.ErrorIf, r.OnUnknownOutcome = []policy.ValueCondition{{JSON: "/error/code", Equals: "13"}}, onUnknown
			r.ExpandAtLeastOnce()
		}).Guarantee(nil)
		twice, never := strings.Join(g.CanRunTwiceIf, "; "), strings.Join(g.MayNeverRunIf, "; ")
		if strings.Contains(twice, match) != wantTwice || strings.Contains(never, match) == wantTwice {
			t.Errorf("%s: can run twice if %s\nmay never run if %s", onUnknown, twice, never)
		}
	}
}
