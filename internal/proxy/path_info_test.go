package proxy

import (
	"testing"

	"idemproxy/internal/dedup/policy"
)

func TestPathInfo(t *testing.T) {
	wantMatches(t, []policy.Rule{
		ruleFor("/a.php"), ruleFor("/a.php/own"), ruleFor("/a.php/off", withMode(policy.ModeOff)),
		ruleFor("/b.php"), ruleFor("/b.php/{rest...}"), ruleFor("/b.php", withQuery("do=pay")),
		ruleFor("/shop/"), ruleFor("/shop/{id}/Pay.aspx"), ruleFor("/cgi-bin/pay"), ruleFor("/users/{name}"), ruleFor("/v1.0"),
	}, map[string][]string{
		"/a.php":              {"POST /a.php/x", "POST /A.PHP/x/y.php/z", "POST //a.php%2Fx", "POST /a.php;v=1/x"},
		"/a.php/own":          {"POST /a.php/own", "POST /a.php/own.json"},
		"/b.php/{rest...}":    {"POST /b.php/x"},
		"/b.php?do=pay":       {"POST /b.php/x?do=pay"},
		"/shop/{id}/Pay.aspx": {"POST /shop/1/pay.aspx/x"},
		"/cgi-bin/pay":        {"POST /cgi-bin/pay/x"},
		"":                    {"POST /a.php/off", "POST /a.phpx/y", "POST /users/jan@example.pl/avatar", "POST /v1.0/x"},
	})
}
