package selector_test

import (
	"net/textproto"
	"strings"
	"testing"

	"idemproxy/internal/dedup/selector"
)

// post returns a POST request with the given "Name: value" header lines.
func post(target, body string, lines ...string) selector.Request {
	header := textproto.MIMEHeader{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		header.Add(name, value)
	}
	return selector.Request{Method: "POST", Target: target, Header: header, Body: []byte(body)}
}

func TestOverridesMethod(t *testing.T) {
	const form, json, multipart = "Content-Type: application/x-www-form-urlencoded", "Content-Type: application/json", "Content-Type: multipart/form-data; boundary=b"
	part := func(name string) string {
		return "--b\r\nContent-Disposition: form-data; name=" + name + "\r\n\r\nDELETE\r\n--b--\r\n"
	}
	large := strings.Repeat("x", 2<<20)
	for want, requests := range map[bool][]selector.Request{
		true: {
			post("/", "", "X-Http-Method-Override: DELETE"),
			post("/?_method=DELETE", ""),
			post("/?a=1;%5Fmethod=put", ""),
			post("/?.method=DELETE", ""),
			post("/?+_%6Dethod%00x=DELETE", ""),
			post("/?[_method]=DELETE", ""),
			post("/?_method=POST&_method=DELETE", ""),
			post("/", "a="+large+"&_method=DELETE", form+"; charset"),
			post("/", "_method=DELETE"),
			post("/", `{"_method": "DELETE"}`, json),
			post("/", `{"\u005fmethod": "DELETE"}`, json),
			post("/", part(`"_method"`), multipart),
			post("/", "preamble\n"+part(".method"), multipart),
		},
		false: {
			post("/?payment_method=card&method=card&_methods=2&a=_method", ""),
			post("/", "_method=post&payment.method=card&order[_method]=card", form),
			post("/", "a="+large, form),
			post("/", `{"payment_method": "card", "next": "/?a=1&_method=DELETE", "a": {"_method": "`+large+`"}}`, json),
			post("/", part(`"payment_method"`), multipart),
		},
	} {
		for _, req := range requests {
			if got := req.OverridesMethod(); got != want {
				t.Errorf("%s with the body %.80q: got %v, want %v", req.Target, req.Body, got, want)
			}
		}
	}
}
