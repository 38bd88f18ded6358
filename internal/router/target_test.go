package router

import (
	"net/http"
	"testing"
)

// The target is forwarded and fingerprinted, so it must be preserved byte for byte.
func TestTarget(t *testing.T) {
	for _, tc := range []struct{ line, want string }{
		{"POST /", "/"},
		{"POST /a?b=1&c=%zz;d", "/a?b=1&c=%zz;d"},
		{"POST /a?", "/a?"},
		{"POST //a//b/../c/", "//a//b/../c/"},
		{"POST /%70ayments%2F", "/%70ayments%2F"},
		{`POST /a|b\c"^`, `/a|b\c"^`},
		{"POST /a#b", "/a#b"},
		{"POST /a?b=http://c/d", "/a?b=http://c/d"},
		{"POST /http://b/c", "/http://b/c"},
		{"OPTIONS *", "*"},
		{"POST http://example.com/a?b", "/a?b"},
		{"POST http://example.com", "/"},
		{"POST http://example.com/", "/"},
		{"POST http://example.com?b=/c", "/?b=/c"},
		{"POST http://example.com?b=c://d/e", "/?b=c://d/e"},
		{"POST http://example.com//a", "//a"},
		{"POST http://u:p@example.com:80/a%2Fb?", "/a%2Fb?"},
		{"POST HTTPS://[::1]:8443/a", "/a"},
		{"POST x:/payments", "/payments"},
		{"POST x:/y://h/payments", "/y://h/payments"},
		{"POST http:/payments?a=b://c/d", "/payments?a=b://c/d"},
	} {
		r := parseRequest(t, tc.line)
		if got := Target(r); got != tc.want {
			t.Errorf("Target(%s) = %q, want %q", tc.line, got, tc.want)
		}
	}
	if r, _ := http.NewRequest("POST", "http://example.com/a%2Fb?c", nil); Target(r) != "" {
		t.Errorf("got target %q for a client-side request, want none", Target(r))
	}
}

func TestCheckTarget(t *testing.T) {
	for line, hosts := range map[string][]string{
		"POST /a|b\"^[]?c=\\&d=%00": {"", "x", "x:80", "x:", "a_b.example", "[::1]", "[::1]:80"},
		"POST http://x/a":           {"y"},
		"POST /voilà":               {"x"}, // ends with the byte 0xA0
		"OPTIONS *":                 {"x"},
	} {
		for _, host := range hosts {
			if rej := checkTarget(parseRequest(t, line, "Host: "+host)); rej != nil {
				t.Errorf("%s @%s: unexpected rejection: %s", line, host, rej.Detail)
			}
		}
	}
	for line, hosts := range map[string][]string{
		"POST /a":   {"x:80:90", "x::80", "x:y", "x,y", "[::1", "::1", "[x]", "x@y", "x%41"},
		"POST /a#b": {"x"}, "POST /a?b#c": {"x"}, `POST /a\b`: {"x"}, "POST /a%00": {"x"}, "POST *": {"x"}, "POST x:a": {"x"}, "CONNECT x:80": {"x:80"},
		"POST /a\xa0": {"x"}, "POST /a?b=c\xa0\xa0": {"x"},
	} {
		for _, host := range hosts {
			if checkTarget(parseRequest(t, line, "Host: "+host)) == nil {
				t.Errorf("%s @%s was not rejected", line, host)
			}
		}
	}
	overHTTP2 := parseRequest(t, "POST /")
	overHTTP2.RequestURI = "/payments HTTP/1.1"
	if checkTarget(overHTTP2) == nil {
		t.Error("a target with spaces was not rejected")
	}
}
