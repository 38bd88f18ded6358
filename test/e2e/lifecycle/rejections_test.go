package lifecycle

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// This file tests the validation that runs before a key is claimed. A rejected request must never
// reach the upstream.

func TestRejectedRequestsAreNotForwarded(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: plain, path: /pay}
  - {name: short, path: /short, max_key_length: 8}
  - {name: optional, path: /optional, missing_header: pass-through}
  - {name: aliases, path: /aliases, header_name: [Idempotency-Key, X-Request-Id]}
  - {name: account, path: /account, identity_header: X-Account, max_scope_length: 20}
  - {name: tenant, path: /tenant, tenant_header: X-Tenant, identity: {headers: [X-Account, X-User]}}
  - {name: small, path: /small, max_request_body: 1KiB, identity_header: X-Account}`)
	for _, tc := range rejectionTests() {
		t.Run(tc.name, func(t *testing.T) {
			detail := p.Send(t, tc.Request).WantRejected(t, tc.status, tc.code).Detail
			if !strings.Contains(detail, tc.detail) {
				t.Errorf("got detail %q, want it to contain %q", detail, tc.detail)
			}
		})
	}
	up.WantExecutions(t, 0)
}

type rejectionTest struct {
	name string
	harness.Request
	status int
	code   string
	detail string // expected substring of the problem's detail
}

func rejectionTests() []rejectionTest {
	all := append(keyRejections(), headerRejections()...)
	return append(append(all, identityRejections()...), precedenceRejections()...)
}

func keyRejections() []rejectionTest {
	k := harness.NewKey()
	bad := func(name, key, detail string) rejectionTest {
		return rejectionTest{name, harness.Request{Key: key}, 400, "invalid_key", detail}
	}
	return []rejectionTest{
		{"no key", harness.Request{Body: "x"}, 400, "missing_key", ""},
		{"empty", harness.Request{Header: []string{"Idempotency-Key:"}}, 400, "invalid_key", ""},
		{"blank", harness.Request{Header: []string{"Idempotency-Key:  \t "}}, 400, "invalid_key", ""},
		{"empty, optional", harness.Request{Target: "/optional", Header: []string{"Idempotency-Key:"}}, 400, "invalid_key", ""},
		{"repeated", harness.Request{Key: k, Header: []string{"Idempotency-Key: " + k + "2"}}, 400, "invalid_key", ""},
		{"repeated with the same value", harness.Request{Key: k, Header: []string{"idempotency-KEY: " + k}}, 400, "invalid_key", ""},
		{"repeated, one empty", harness.Request{Key: k, Header: []string{"Idempotency-Key:"}}, 400, "invalid_key", ""},
		{"repeated, optional", harness.Request{Target: "/optional", Key: k, Header: []string{"Idempotency-Key: " + k}}, 400, "invalid_key", ""},
		{"two aliases with different keys", harness.Request{Target: "/aliases", Key: k, Header: []string{"X-Request-Id: other"}}, 400, "invalid_key", ""},
		bad("256 characters", strings.Repeat("k", 256), "255"),
		bad("256 characters in quotes", `"`+strings.Repeat("k", 256)+`"`, "255"),
		{"over max_key_length", harness.Request{Target: "/short", Key: "123456789"}, 400, "invalid_key", "8"},
		{"too long, optional", harness.Request{Target: "/optional", Key: strings.Repeat("k", 256)}, 400, "invalid_key", "255"},
		bad("space", "ab cdefghijkl", "index 2"),
		bad("tab", "abc\tdefghijkl", "index 3"),
		bad("two keys in one line", "abcdefghijkl, mnopqrstuvwx", "index 13"),
		bad("Latin-1 byte", "caf\xe9-abcdefghijkl", "index 3"),
		bad("UTF-8", "clé-abcdefghijkl", "index 2"),
		bad("invalid first byte", "\xffabcdefghijkl", "index 0"),
		bad("invalid last byte", "abcdefghijkl\x80", "index 12"),
		bad("quoted space", `"abcdefgh ijkl"`, "without spaces"),
		bad("quoted non-ASCII byte", "\"abcdefghijkl\xe9\"", "printable ASCII"),
		bad("unterminated quote", `"abcdefghijkl`, ""),
		bad("lone quote", `"`, ""),
		bad("empty quoted string", `""`, ""),
		bad("text after the closing quote", `"abcdefghijkl"x`, ""),
		bad("parameters", `"abcdefghijkl";a=1`, ""),
		bad("list of strings", `"abcdefghijkl", "mnopqrstuvwx"`, ""),
		bad("invalid escape", `"abcdef\ghijkl"`, ""),
		bad("escaped closing quote", `"abcdefghijkl\"`, ""),
		{"invalid, optional", harness.Request{Target: "/optional", Key: "caf\xe9-abcdefghijkl"}, 400, "invalid_key", "index 3"},
	}
}

func headerRejections() []rejectionTest {
	k := harness.NewKey()
	trailer := func(name string) rejectionTest {
		chunked := harness.Request{Target: "/account", Key: k, Header: []string{"X-Account: a", "Transfer-Encoding: chunked"}, Unframed: true, Body: "1\r\nx\r\n0\r\n" + name + ": 1\r\n\r\n"}
		return rejectionTest{"trailer " + name, chunked, 400, "bad_request", "trailer"}
	}
	return []rejectionTest{
		{"disguised key", harness.Request{Key: k, Header: []string{"Idempotency_Key: " + harness.NewKey()}}, 400, "bad_request", ""},
		{"disguised key in upper case", harness.Request{Key: k, Header: []string{"IDEMPOTENCY_KEY: " + k}}, 400, "bad_request", ""},
		{"only a disguised key, optional", harness.Request{Target: "/optional", Header: []string{"Idempotency_Key: " + k}}, 400, "bad_request", ""},
		{"disguised alias", harness.Request{Target: "/aliases", Key: k, Header: []string{"X_Request-Id: " + k}}, 400, "bad_request", ""},
		{"disguised identity", harness.Request{Target: "/account", Key: k, Header: []string{"X-Account: a", "X_Account: b"}}, 400, "bad_request", ""},
		{"disguised tenant", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Tenant: t", "X-Account: a", "X-User: u", "X_tenant: b"}}, 400, "bad_request", ""},
		{"upgrade", harness.Request{Key: k, Header: []string{"Connection: Upgrade", "Upgrade: websocket"}}, 400, "bad_request", ""},
		{"HTTP/1.0 without a length", harness.Request{Key: k, Proto: "HTTP/1.0", Unframed: true}, 400, "bad_request", ""},
		trailer("Idempotency-Key"), trailer("x_account"), trailer("Authorization"), trailer("Content-Length"),
		{"declared trailer, optional", harness.Request{Target: "/optional", Header: []string{"Transfer-Encoding: chunked", "Trailer: Idempotency_Key"}, Unframed: true, Body: "0\r\nIdempotency_Key: 1\r\n\r\n"}, 400, "bad_request", "trailer"},
	}
}

func identityRejections() []rejectionTest {
	k := harness.NewKey()
	account := func(name, code string, lines ...string) rejectionTest {
		return rejectionTest{name, harness.Request{Target: "/account", Key: k, Header: lines}, 400, code, "X-Account"}
	}
	long := strings.Repeat("a", 21)
	return []rejectionTest{
		account("no identity", "missing_identity"),
		account("empty identity", "missing_identity", "X-Account:"),
		account("long identity", "invalid_identity", "X-Account: "+long),
		account("identity with a space", "invalid_identity", "X-Account: alice-and bob"),
		account("identity with a no-break space", "invalid_identity", "X-Account: renee\u00a0the-client"),
		account("two identities", "invalid_identity", "X-Account: alice", "X-Account: bob"),
		{"no tenant", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Account: a", "X-User: u"}}, 400, "missing_identity", "X-Tenant"},
		{"invalid tenant", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Tenant: " + strings.Repeat("t", 256), "X-Account: a", "X-User: u"}}, 400, "invalid_identity", "X-Tenant"},
		{"one of two identity headers", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Tenant: t", "X-Account: a"}}, 400, "missing_identity", "X-User"},
	}
}

// precedenceRejections returns test cases that verify the order of the checks. Each request fails
// more than one check.
func precedenceRejections() []rejectionTest {
	large := strings.Repeat("x", 2000)
	return []rejectionTest{
		{"missing key first", harness.Request{Target: "/small", Body: large, Header: []string{"X_Account: a", "Connection: Upgrade", "Upgrade: x"}}, 400, "missing_key", ""},
		{"invalid key before disguised header", harness.Request{Target: "/small", Key: "a bcdefghijklm", Body: large, Header: []string{"X_Account: a"}}, 400, "invalid_key", ""},
		{"disguised header before identity", harness.Request{Target: "/small", Key: harness.NewKey(), Body: large, Header: []string{"X_Account: a"}}, 400, "bad_request", ""},
		{"identity before size", harness.Request{Target: "/small", Key: harness.NewKey(), Body: large}, 400, "missing_identity", ""},
		{"size", harness.Request{Target: "/small", Key: harness.NewKey(), Body: large, Header: []string{"X-Account: a"}}, 413, "request_too_large", "1024"},
	}
}

// TestControlBytesInKey verifies that a request with control bytes in its key header doesn't reach
// the upstream. net/http rejects such a request before the proxy's handler runs.
func TestControlBytesInKey(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: payments, path: /pay, missing_header: pass-through}`)
	for _, b := range []byte{0x00, 0x01, 0x08, 0x0b, 0x1f, 0x7f} {
		res := p.Send(t, harness.Request{Key: "abc" + string(rune(b)) + "def"})
		if res.Status != 400 {
			t.Errorf("byte %#x: got status %d, want 400", b, res.Status)
		}
	}
	folded := "POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key: abc\r\n def\r\nContent-Length: 0\r\n\r\n"
	if res := p.Send(t, harness.Request{Raw: folded}); res.Status != 400 {
		t.Errorf("folded header line: got status %d, want 400", res.Status)
	}
	spaced := "POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key : abc\r\nContent-Length: 0\r\n\r\n"
	if res := p.Send(t, harness.Request{Raw: spaced}); res.Status != 400 {
		t.Errorf("space before the colon: got status %d, want 400", res.Status)
	}
	up.WantExecutions(t, 0)
}

func TestValidKeys(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	var printable strings.Builder
	for c := byte(0x21); c <= 0x7e; c++ {
		printable.WriteByte(c)
	}
	executions := 0
	for name, pair := range map[string][2]string{
		"one character":           {"k", `"k"`},
		"255 characters":          {strings.Repeat("k", 255), `"` + strings.Repeat("k", 255) + `"`},
		"every allowed character": {printable.String(), `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(printable.String()) + `"`},
		"quoted or not":           {"abc", `"abc"`},
		"embedded quote":          {`a"b`, `"a\"b"`},
		"embedded backslash":      {`a\b`, `"a\\b"`},
		"a UUID":                  {"8e03978e-40d5-43e8-bc93-6894a57f9324", `"8e03978e-40d5-43e8-bc93-6894a57f9324"`},
		"trailing quote":          {`it's"`, `  "it's\""  `},
		"numeric":                 {"0", `"0"`},
		"separators":              {"a:b,c;d=e/f?g#h%20", `"a:b,c;d=e/f?g#h%20"`},
	} {
		t.Run(name, func(t *testing.T) {
			req := harness.Request{Key: pair[0], Body: name}
			first := p.Send(t, req).WantFresh(t, 201)
			p.Send(t, req).WantReplayOf(t, first)
			req.Key = pair[1]
			p.Send(t, req).WantReplayOf(t, first)
			executions++
			up.WantExecutions(t, executions)
			if got := up.Last(t).Header.Values("Idempotency-Key"); len(got) != 1 || got[0] != pair[0] {
				t.Errorf("upstream got key %q, want %q", got, pair[0])
			}
		})
	}
}

func TestRequestBodyTooLarge(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: payments, path: /pay, max_request_body: 1KiB}`)
	k := harness.NewKey()
	rawHeader := func(more string) string {
		return "POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key: " + k + "\r\n" + more + "\r\n"
	}
	// These bodies are never sent, so the proxy must reject the requests without waiting for them.
	p.Send(t, harness.Request{Raw: rawHeader("Content-Length: 1025\r\n")}).WantRejected(t, 413, "request_too_large")
	p.Send(t, harness.Request{Raw: rawHeader("Content-Length: 10000000000\r\n")}).WantRejected(t, 413, "request_too_large")
	expecting := p.Send(t, harness.Request{Raw: rawHeader("Content-Length: 1025\r\nExpect: 100-continue\r\n")})
	expecting.WantRejected(t, 413, "request_too_large")
	if len(expecting.Interim) != 0 {
		t.Errorf("got interim responses %v, want none", expecting.Interim)
	}
	// This chunked body has no declared length and is never completed.
	p.Send(t, harness.Request{Raw: rawHeader("Transfer-Encoding: chunked\r\n") + "401\r\n" + strings.Repeat("x", 1025) + "\r\n"}).WantRejected(t, 413, "request_too_large")
	up.WantExecutions(t, 0)

	// The rejected requests didn't claim the key.
	req := harness.Request{Key: k, Body: strings.Repeat("y", 1024)}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	chunked := harness.Request{Raw: rawHeader("Transfer-Encoding: chunked\r\n") + fmt.Sprintf("%x\r\n%s\r\n%x\r\n%s\r\n0\r\n\r\n", 1000, req.Body[:1000], 24, req.Body[:24])}
	p.Send(t, chunked).WantReplayOf(t, first) // same bytes, different framing
	req.Body += "y"
	// the size is checked before the record is read
	p.Send(t, req).WantRejected(t, 413, "request_too_large")
	up.WantExecutions(t, 1)
}

// TestRejectionsDoNotWaitForBody verifies that a request with invalid headers is rejected
// immediately, even if its body never arrives.
func TestRejectionsDoNotWaitForBody(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	for _, header := range []string{"X-None: x", "Idempotency-Key: a b", "Idempotency-Key: abc\r\nIdempotency_Key: abc"} {
		for _, framing := range []string{"Content-Length: 100", "Content-Length: 100000000", "Transfer-Encoding: chunked"} {
			res := p.Send(t, harness.Request{Raw: "POST /pay HTTP/1.1\r\nHost: x\r\n" + header + "\r\n" + framing + "\r\n\r\n"})
			if res.Status != 400 {
				t.Errorf("%s: got status %d, want 400", header, res.Status)
			}
		}
	}
	up.WantExecutions(t, 0)
}

// TestSlowRequestBodies verifies that an upload may take any amount of time if it sustains the
// minimum rate. An upload that stalls or falls below that rate is rejected after body_timeout, and
// its key is not claimed.
func TestSlowRequestBodies(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Server: "body_timeout: 6s", Defaults: "max_request_body: 8MiB", Routes: harness.PaymentsRoute})
	for protocol, client := range harness.HTTPClients(t) {
		post := func(key string, body io.Reader) <-chan int {
			status := make(chan int, 1)
			req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+p.Addr+"/pay", body)
			req.Header.Set("Idempotency-Key", key)
			p.AddSecrets(key)
			go func() {
				res, err := client.Do(req)
				if err != nil {
					t.Error(err)
					status <- 0
					return
				}
				res.Body.Close()
				status <- res.StatusCode
			}()
			return status
		}
		k, stop := harness.NewKey(), make(chan struct{})
		steady := post(harness.NewKey(), slowBody{2 << 10, stop})
		stalled, _ := io.Pipe()
		for _, status := range []<-chan int{post(k, stalled), post(k, slowBody{1, nil})} {
			if got := harness.Receive(t, "response", status); got != 408 {
				t.Errorf("%s: got status %d, want 408", protocol, got)
			}
		}
		p.Send(t, harness.Request{Key: k, Body: "whole"}).WantFresh(t, 201)
		close(stop)
		if status := harness.Receive(t, "response", steady); status != 201 {
			t.Errorf("%s: steady body: got status %d, want 201", protocol, status)
		}
	}
	up.WantExecutions(t, 4)
	if res, err := harness.RoundTrip(p.AdminAddr, harness.Request{Raw: "GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n"}); err != nil || res.Status != 200 {
		t.Errorf("admin listener: got %v, %v; want a 200 without waiting for the body", res, err)
	}
}

// A slowBody yields size bytes every 20 ms until done is closed.
type slowBody struct {
	size int
	done <-chan struct{}
}

func (b slowBody) Read(p []byte) (int, error) {
	select {
	case <-b.done:
		return 0, io.EOF
	case <-time.After(20 * time.Millisecond):
		return min(b.size, len(p)), nil
	}
}
