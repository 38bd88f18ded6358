package router

import (
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// Abbreviating a long path must not change the routes that it matches.
func TestLongPaths(t *testing.T) {
	long, deep := strings.Repeat("x", 1000), strings.Repeat("/a", 1000)
	wantMatches(t, []policy.Rule{ruleFor("/pay"), ruleFor("/orders/{id}/kick"), ruleFor("/files/{rest...}"), ruleFor("/run.php")}, map[string][]string{
		"/pay":              {"POST " + deep + strings.Repeat("/..", 1000) + "/pay", "POST /pay;" + long, "POST /pay." + long, "POST //" + long + "/pay"},
		"/orders/{id}/kick": {"POST /orders/" + long + "/kick", "POST /orders/" + long + "%2F1/%6B%69%63%6B", "POST /orders/" + long + "/\u212Aic\u212A"},
		"/files/{rest...}":  {"POST /files" + deep, "POST /FILES/" + long},
		"/run.php":          {"POST /run.php" + deep},
		"":                  {"POST /pay" + long, "POST /pay" + deep, "POST /orders/1/kick" + deep, "POST /orders/1/kick" + long},
	})
}

// Whatever a client sends, the number and size of the interpretations depend only on the rules.
func TestInterpretationsAreLimited(t *testing.T) {
	rs, _ := New([]policy.Rule{ruleFor("/pay/{id}", withHost("pay.example"))})
	long := strings.Repeat("A", 1000)
	r := parseRequest(t, "POST /pay//%2F;/./"+strings.Repeat(long+"/", 20), "Host: "+long, strings.Repeat("X-Http-Method: post\r\n", 100)+"X-Http-Method: OTHER")
	req, methods := rs.interpret(r, nil), rs.appendMethods(nil, r)
	if len(methods) != 1 || req.host != "" {
		t.Errorf("got %d methods and a host of %d bytes, want 1 and 0", len(methods), len(req.host))
	}
	for _, s := range append(req.alternatives, spelling{path: req.path}, spelling{path: req.noFormat}) {
		if len(s.path) > shortPath {
			t.Errorf("got a path of %d bytes, want at most %d", len(s.path), shortPath)
		}
	}
}
