package protocol

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func gzipString(s string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = io.WriteString(w, s)
	_ = w.Close()
	return b.String()
}

// A sample pairs a raw upstream response with the status and body that the client should get.
type sample struct {
	raw    string
	status int
	body   string
}

func samples() map[string]sample {
	sized := func(head, body string) string {
		return head + "Content-Length: " + strconv.Itoa(len(body)) + "\r\n\r\n" + body
	}
	ok := "HTTP/1.1 200 OK\r\nDate: Tue, 15 Nov 1994 08:12:31 GMT\r\n"
	mebibyte := strings.Repeat(harness.AllBytes(), 1<<12)[:1<<20-1]
	return map[string]sample{
		"every byte value": {sized(ok+"Content-Type: application/octet-stream\r\n", harness.AllBytes()), 200, harness.AllBytes()},
		"cookies": {sized(ok+"Set-Cookie: a=1; Expires=Wed, 21 Oct 2065 07:28:00 GMT; Path=/\r\nSet-Cookie: b=\"x,y\", c\r\n"+
			"Set-Cookie: a=2\r\nSet-Cookie: \r\nVary: A, B\r\nVary: C\r\nX-B: 2\r\nX-A: 1\r\nX-B: 1\r\n", "x"), 200, "x"},
		"non-ASCII header value":      {sized(ok+"X-Name: caf\xe9 \xf0\x9f\x92\xb3\r\n", "x"), 200, "x"},
		"empty body":                  {sized(ok+"Content-Type: text/plain\r\n", ""), 200, ""},
		"204":                         {"HTTP/1.1 204 No Content\r\nX-Deleted: 7\r\n\r\n", 204, ""},
		"304":                         {"HTTP/1.1 304 Not Modified\r\nETag: \"7\"\r\n\r\n", 304, ""},
		"1 MiB minus one byte":        {sized(ok, mebibyte), 200, mebibyte},
		"1 MiB":                       {sized(ok, mebibyte+"x"), 200, mebibyte + "x"},
		"gzip":                        {sized(ok+"Content-Encoding: gzip\r\nContent-Type: application/json\r\n", gzipString(`{"a":1}`)), 200, gzipString(`{"a":1}`)},
		"HTML without a Content-Type": {sized(ok, "<html><body>hello</body></html>"), 200, "<html><body>hello</body></html>"},
		"chunked":                     {ok + "Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n1\r\n \r\n5\r\nworld\r\n0\r\n\r\n", 200, "hello world"},
		"close-delimited":             {ok + "Connection: close\r\n\r\nhello", 200, "hello"},
		"HTTP/1.0":                    {"HTTP/1.0 200 OK\r\nX-Old: yes\r\n\r\nhello", 200, "hello"},
		"redirect":                    {sized("HTTP/1.1 303 See Other\r\nLocation: /pay/7?a=1&b=%2F\r\n", ""), 303, ""},
		"404":                         {sized("HTTP/1.1 404 Not Found\r\nContent-Type: application/json\r\n", `{"error":"no"}`), 404, `{"error":"no"}`},
		"409":                         {sized("HTTP/1.1 409 Conflict\r\n", "taken"), 409, "taken"},
		"500":                         {sized("HTTP/1.1 500 Internal Server Error\r\n", "oops"), 500, "oops"},
		"501":                         {sized("HTTP/1.1 501 Not Implemented\r\nRetry-After: 120\r\n", ""), 501, ""},
		"an unusual status":           {sized("HTTP/1.1 299 Odd\r\n", "x"), 299, "x"},
		"no date":                     {sized("HTTP/1.1 200 OK\r\n", "x"), 200, "x"},
	}
}

func TestResponsesArePreservedByteForByte(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
		for name, tc := range samples() {
			t.Run(name, func(t *testing.T) {
				up.SetHandler(harness.Hijack(tc.raw))
				req := harness.Request{Key: harness.NewKey(), Body: name, Header: []string{"Accept-Encoding: gzip, br"}}
				first := p.Send(t, req).WantFresh(t, tc.status)
				if string(first.Body) != tc.body {
					t.Errorf("body differs: got %d bytes, want %d: %.200q", len(first.Body), len(tc.body), first.Body)
				}
				checkFields(t, first, tc.raw)
				p.Send(t, req).WantReplayOf(t, first)
				p.Send(t, req).WantReplayOf(t, first)
				up.WantBodyExecutions(t, name, 1)
			})
		}
	})
}

// checkFields checks that the client's response has the header fields of the raw upstream response,
// with each field's values in order. It ignores connection fields, framing fields, and any Date
// header added by the proxy.
func checkFields(t *testing.T, got *harness.Response, raw string) {
	t.Helper()
	sent, err := harness.NewResponseReader(strings.NewReader(raw)).ReadHead(harness.Request{})
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, f := range append(got.Fields, sent.Fields...) {
		names[http.CanonicalHeaderKey(f.Name)] = true
	}
	for name := range names {
		switch name {
		case "Connection", "Transfer-Encoding", "Content-Length":
			continue
		case "Date":
			if len(sent.Values(name)) == 0 {
				continue
			}
		}
		if g, w := strings.Join(got.Values(name), "|"), strings.Join(sent.Values(name), "|"); g != w {
			t.Errorf("%s: got %q, want %q", name, g, w)
		}
	}
}

// A connection stays usable after each kind of response.
func TestClientConnectionIsReusable(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	c := p.Dial(t)
	next := func(r harness.Request) *harness.Response {
		t.Helper()
		if _, err := c.Write(r.Bytes()); err != nil {
			t.Fatal(err)
		}
		res, err := c.Reader.ReadResponse(r)
		if err != nil {
			t.Fatal(err)
		}
		return res
	}
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := next(req).WantFresh(t, 201)
	next(req).WantReplayOf(t, first)
	other := req
	other.Body = "y"
	next(other).WantRejected(t, 422, "key_reuse")
	next(harness.Request{Body: "x"}).WantRejected(t, 400, "missing_key")
	next(harness.Request{Method: "GET", Target: "/pay"}).WantFresh(t, 201)
	next(req).WantReplayOf(t, first)
	up.WantExecutions(t, 2)
}

// The proxy never decodes a response. docs/reference/limits.md states both consequences.
func TestCodingsAreNotDecoded(t *testing.T) {
	t.Parallel()
	respond := func(header string) harness.Handler {
		return harness.Hijack("HTTP/1.1 200 OK\r\n" + header + ": gzip\r\n\r\n" + gzipString("receipt"))
	}
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), respond("Content-Encoding"), harness.PaymentsRoute)
	first := p.Send(t, harness.Request{Key: "content", Header: []string{"Accept-Encoding: gzip"}}).WantFresh(t, 200)
	p.Send(t, harness.Request{Key: "content", Header: []string{"Accept-Encoding: identity"}}).WantReplayOf(t, first)

	up.SetHandler(respond("Transfer-Encoding"))
	p.Send(t, harness.Request{Key: "transfer"}).WantRejected(t, 502, "upstream_failed")
	p.Send(t, harness.Request{Key: "transfer"}).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 2)
}
