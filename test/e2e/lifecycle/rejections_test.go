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

// These tests go through the checks of contract §3, in their order. Whatever is refused
// reaches the upstream not at all.

func TestRefusedRequestsAreNotSent(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: plain, path: /pay}
  - {name: short, path: /short, max_key_length: 8}
  - {name: optional, path: /optional, missing_header: pass-through}
  - {name: aliases, path: /aliases, header_name: [Idempotency-Key, X-Request-Id]}
  - {name: account, path: /account, identity_header: X-Account, max_scope_length: 20}
  - {name: tenant, path: /tenant, tenant_header: X-Tenant, identity: {headers: [X-Account, X-User]}}
  - {name: small, path: /small, max_request_body: 1KiB, identity_header: X-Account}`)
	for _, tc := range refusals() {
		t.Run(tc.name, func(t *testing.T) {
			detail := p.Send(t, tc.Request).WantRejected(t, tc.status, tc.code).Detail
			if !strings.Contains(detail, tc.detail) {
				t.Errorf("detail %q doesn't say %q", detail, tc.detail)
			}
		})
	}
	up.WantExecutions(t, 0)
}

type refusal struct {
	name string
	harness.Request
	status int
	code   string
	detail string // has this
}

func refusals() []refusal {
	all := append(keyRefusals(), headRefusals()...)
	return append(append(all, identityRefusals()...), orderRefusals()...)
}

func keyRefusals() []refusal {
	k := harness.NewKey()
	bad := func(name, key, detail string) refusal {
		return refusal{name, harness.Request{Key: key}, 400, "invalid_key", detail}
	}
	return []refusal{
		{"no key", harness.Request{Body: "x"}, 400, "missing_key", ""},
		{"empty", harness.Request{Header: []string{"Idempotency-Key:"}}, 400, "invalid_key", ""},
		{"blank", harness.Request{Header: []string{"Idempotency-Key:  \t "}}, 400, "invalid_key", ""},
		{"empty, optional", harness.Request{Target: "/optional", Header: []string{"Idempotency-Key:"}}, 400, "invalid_key", ""},
		{"twice", harness.Request{Key: k, Header: []string{"Idempotency-Key: " + k + "2"}}, 400, "invalid_key", ""},
		{"twice the same", harness.Request{Key: k, Header: []string{"idempotency-KEY: " + k}}, 400, "invalid_key", ""},
		{"twice, one empty", harness.Request{Key: k, Header: []string{"Idempotency-Key:"}}, 400, "invalid_key", ""},
		{"twice, optional", harness.Request{Target: "/optional", Key: k, Header: []string{"Idempotency-Key: " + k}}, 400, "invalid_key", ""},
		{"two aliases", harness.Request{Target: "/aliases", Key: k, Header: []string{"X-Request-Id: " + k}}, 400, "invalid_key", ""},
		bad("256 characters", strings.Repeat("k", 256), "255"),
		bad("256 characters in quotes", `"`+strings.Repeat("k", 256)+`"`, "255"),
		{"nine characters of eight", harness.Request{Target: "/short", Key: "123456789"}, 400, "invalid_key", "8"},
		{"too long, optional", harness.Request{Target: "/optional", Key: strings.Repeat("k", 256)}, 400, "invalid_key", "255"},
		bad("a space", "ab cdefghijkl", "index 2"),
		bad("a tab", "abc\tdefghijkl", "index 3"),
		bad("two keys in one line", "abcdefghijkl, mnopqrstuvwx", "index 13"),
		bad("a byte of Latin 1", "caf\xe9-abcdefghijkl", "index 3"),
		bad("UTF-8", "clé-abcdefghijkl", "index 2"),
		bad("a first byte", "\xffabcdefghijkl", "index 0"),
		bad("a last byte", "abcdefghijkl\x80", "index 12"),
		bad("quoted space", `"abcdefgh ijkl"`, "index 9"),
		bad("quoted byte", "\"abcdefghijkl\xe9\"", "13"),
		bad("unfinished quotes", `"abcdefghijkl`, ""),
		bad("only a quote", `"`, ""),
		bad("quotes around nothing", `""`, ""),
		bad("after the quotes", `"abcdefghijkl"x`, ""),
		bad("parameters", `"abcdefghijkl";a=1`, ""),
		bad("a list of Strings", `"abcdefghijkl", "mnopqrstuvwx"`, ""),
		bad("an escape that is none", `"abcdef\ghijkl"`, ""),
		bad("an unfinished escape", `"abcdefghijkl\"`, ""),
		{"bad, optional", harness.Request{Target: "/optional", Key: "caf\xe9-abcdefghijkl"}, 400, "invalid_key", "index 3"},
	}
}

func headRefusals() []refusal {
	k := harness.NewKey()
	trailer := func(name string) refusal {
		chunked := harness.Request{Target: "/account", Key: k, Header: []string{"X-Account: a", "Transfer-Encoding: chunked"}, Unframed: true, Body: "1\r\nx\r\n0\r\n" + name + ": 1\r\n\r\n"}
		return refusal{"trailer " + name, chunked, 400, "bad_request", "trailer"}
	}
	return []refusal{
		{"twin of the key", harness.Request{Key: k, Header: []string{"Idempotency_Key: " + harness.NewKey()}}, 400, "bad_request", ""},
		{"twin in capitals", harness.Request{Key: k, Header: []string{"IDEMPOTENCY_KEY: " + k}}, 400, "bad_request", ""},
		{"twin alone, optional", harness.Request{Target: "/optional", Header: []string{"Idempotency_Key: " + k}}, 400, "bad_request", ""},
		{"twin of an alias", harness.Request{Target: "/aliases", Key: k, Header: []string{"X_Request-Id: " + k}}, 400, "bad_request", ""},
		{"twin of the identity", harness.Request{Target: "/account", Key: k, Header: []string{"X-Account: a", "X_Account: b"}}, 400, "bad_request", ""},
		{"twin of the tenant", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Tenant: t", "X-Account: a", "X-User: u", "X_tenant: b"}}, 400, "bad_request", ""},
		{"upgrade", harness.Request{Key: k, Header: []string{"Connection: Upgrade", "Upgrade: websocket"}}, 400, "bad_request", ""},
		{"HTTP/1.0 without a length", harness.Request{Key: k, Proto: "HTTP/1.0", Unframed: true}, 400, "bad_request", ""},
		trailer("Idempotency-Key"), trailer("x_account"), trailer("Authorization"), trailer("Content-Length"),
		{"announced trailer, optional", harness.Request{Target: "/optional", Header: []string{"Transfer-Encoding: chunked", "Trailer: Idempotency_Key"}, Unframed: true, Body: "0\r\nIdempotency_Key: 1\r\n\r\n"}, 400, "bad_request", "trailer"},
	}
}

func identityRefusals() []refusal {
	k := harness.NewKey()
	account := func(name, code string, lines ...string) refusal {
		return refusal{name, harness.Request{Target: "/account", Key: k, Header: lines}, 400, code, "X-Account"}
	}
	long := strings.Repeat("a", 21)
	return []refusal{
		account("no identity", "missing_identity"),
		account("empty identity", "missing_identity", "X-Account:"),
		account("long identity", "invalid_identity", "X-Account: "+long),
		account("identity with a space", "invalid_identity", "X-Account: alice-and bob"),
		account("identity above ASCII", "invalid_identity", "X-Account: ren\xe9e-the-client"),
		account("two identities", "invalid_identity", "X-Account: alice", "X-Account: bob"),
		{"no tenant", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Account: a", "X-User: u"}}, 400, "missing_identity", "X-Tenant"},
		{"bad tenant", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Tenant: " + strings.Repeat("t", 256), "X-Account: a", "X-User: u"}}, 400, "invalid_identity", "X-Tenant"},
		{"one identity of two", harness.Request{Target: "/tenant", Key: k, Header: []string{"X-Tenant: t", "X-Account: a"}}, 400, "missing_identity", "X-User"},
	}
}

// orderRefusals have more than one fault; the first check decides.
func orderRefusals() []refusal {
	large := strings.Repeat("x", 2000)
	return []refusal{
		{"no key before all", harness.Request{Target: "/small", Body: large, Header: []string{"X_Account: a", "Connection: Upgrade", "Upgrade: x"}}, 400, "missing_key", ""},
		{"bad key before twins", harness.Request{Target: "/small", Key: "a bcdefghijklm", Body: large, Header: []string{"X_Account: a"}}, 400, "invalid_key", ""},
		{"twins before identity", harness.Request{Target: "/small", Key: harness.NewKey(), Body: large, Header: []string{"X_Account: a"}}, 400, "bad_request", ""},
		{"identity before size", harness.Request{Target: "/small", Key: harness.NewKey(), Body: large}, 400, "missing_identity", ""},
		{"size", harness.Request{Target: "/small", Key: harness.NewKey(), Body: large, Header: []string{"X-Account: a"}}, 413, "request_too_large", "1024"},
	}
}

// What net/http itself refuses must not reach the upstream either.
func TestControlBytesInAKey(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: payments, path: /pay, missing_header: pass-through}`)
	for _, b := range []byte{0x00, 0x01, 0x08, 0x0b, 0x1f, 0x7f} {
		res := p.Send(t, harness.Request{Key: "abc" + string(rune(b)) + "def"})
		if res.Status != 400 {
			t.Errorf("byte %#x: status %d, want 400", b, res.Status)
		}
	}
	folded := "POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key: abc\r\n def\r\nContent-Length: 0\r\n\r\n"
	if res := p.Send(t, harness.Request{Raw: folded}); res.Status != 400 {
		t.Errorf("a folded line: status %d, want 400", res.Status)
	}
	spaced := "POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key : abc\r\nContent-Length: 0\r\n\r\n"
	if res := p.Send(t, harness.Request{Raw: spaced}); res.Status != 400 {
		t.Errorf("a space before the colon: status %d, want 400", res.Status)
	}
	up.WantExecutions(t, 0)
}

func TestKeysThatAreFine(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	var printable strings.Builder
	for c := byte(0x21); c <= 0x7e; c++ {
		printable.WriteByte(c)
	}
	seen := 0
	for name, pair := range map[string][2]string{
		"one character":      {"k", `"k"`},
		"255 characters":     {strings.Repeat("k", 255), `"` + strings.Repeat("k", 255) + `"`},
		"all that is so":     {printable.String(), `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(printable.String()) + `"`},
		"quoted or not":      {"abc", `"abc"`},
		"a quote inside":     {`a"b`, `"a\"b"`},
		"a backslash inside": {`a\b`, `"a\\b"`},
		"a UUID":             {"8e03978e-40d5-43e8-bc93-6894a57f9324", `"8e03978e-40d5-43e8-bc93-6894a57f9324"`},
		"not to be unquoted": {`it's"`, `  "it's\""  `},
		"like a number":      {"0", `"0"`},
		"separators":         {"a:b,c;d=e/f?g#h%20", `"a:b,c;d=e/f?g#h%20"`},
	} {
		t.Run(name, func(t *testing.T) {
			req := harness.Request{Key: pair[0], Body: name}
			first := p.Send(t, req).WantFresh(t, 201)
			p.Send(t, req).WantReplayOf(t, first)
			req.Key = pair[1]
			p.Send(t, req).WantReplayOf(t, first)
			seen++
			up.WantExecutions(t, seen)
			if got := up.Last(t).Header.Values("Idempotency-Key"); len(got) != 1 || got[0] != pair[0] {
				t.Errorf("the upstream got the key as %q", got)
			}
		})
	}
}

func TestABodyThatIsTooLarge(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `  - {name: payments, path: /pay, max_request_body: 1KiB}`)
	k := harness.NewKey()
	announced := func(more string) string {
		return "POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key: " + k + "\r\n" + more + "\r\n"
	}
	// Nothing of these bodies is sent, nor waited for.
	p.Send(t, harness.Request{Raw: announced("Content-Length: 1025\r\n")}).WantRejected(t, 413, "request_too_large")
	p.Send(t, harness.Request{Raw: announced("Content-Length: 10000000000\r\n")}).WantRejected(t, 413, "request_too_large")
	expecting := p.Send(t, harness.Request{Raw: announced("Content-Length: 1025\r\nExpect: 100-continue\r\n")})
	expecting.WantRejected(t, 413, "request_too_large")
	if len(expecting.Interim) != 0 {
		t.Errorf("the client was asked to go on: %v", expecting.Interim)
	}
	// This one has no end, and no length.
	p.Send(t, harness.Request{Raw: announced("Transfer-Encoding: chunked\r\n") + "401\r\n" + strings.Repeat("x", 1025) + "\r\n"}).WantRejected(t, 413, "request_too_large")
	up.WantExecutions(t, 0)

	// Nothing was claimed: the key is free.
	req := harness.Request{Key: k, Body: strings.Repeat("y", 1024)}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Send(t, req).WantReplayOf(t, first)
	chunked := harness.Request{Raw: announced("Transfer-Encoding: chunked\r\n") + fmt.Sprintf("%x\r\n%s\r\n%x\r\n%s\r\n0\r\n\r\n", 1000, req.Body[:1000], 24, req.Body[:24])}
	p.Send(t, chunked).WantReplayOf(t, first) // the same bytes, framed otherwise
	req.Body += "y"
	p.Send(t, req).WantRejected(t, 413, "request_too_large") // before the record is looked at
	up.WantExecutions(t, 1)
}

// Who is refused for its head gets the response at once, whether its body comes or not.
func TestRefusalsDontWaitForTheBody(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	for _, header := range []string{"X-None: x", "Idempotency-Key: a b", "Idempotency-Key: abc\r\nIdempotency_Key: abc"} {
		for _, framing := range []string{"Content-Length: 100", "Content-Length: 100000000", "Transfer-Encoding: chunked"} {
			res := p.Send(t, harness.Request{Raw: "POST /pay HTTP/1.1\r\nHost: x\r\n" + header + "\r\n" + framing + "\r\n\r\n"})
			if res.Status != 400 {
				t.Errorf("%s: status %d, want 400", header, res.Status)
			}
		}
	}
	up.WantExecutions(t, 0)
}

// A body that comes steadily is waited for as long as it takes. One that does not come, or only by
// the byte, is given up after body_timeout, and claims nothing.
func TestBodiesThatComeSlowly(t *testing.T) {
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
		k, enough := harness.NewKey(), make(chan struct{})
		steady := post(harness.NewKey(), slowBody{2 << 10, enough})
		nothing, _ := io.Pipe()
		for _, status := range []<-chan int{post(k, nothing), post(k, slowBody{1, nil})} {
			if got := harness.Receive(t, "response", status); got != 408 {
				t.Errorf("%s: status %d, want 408", protocol, got)
			}
		}
		p.Send(t, harness.Request{Key: k, Body: "whole"}).WantFresh(t, 201)
		close(enough)
		if status := harness.Receive(t, "response", steady); status != 201 {
			t.Errorf("%s: a steady body: status %d", protocol, status)
		}
	}
	up.WantExecutions(t, 4)
	if res, err := harness.RoundTrip(p.AdminAddr, harness.Request{Raw: "GET /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n"}); err != nil || res.Status != 200 {
		t.Errorf("the admin listener waits for a body: %v, %v", res, err)
	}
}

// A slowBody gives so many bytes every 20 ms, until it has ended.
type slowBody struct {
	size  int
	ended <-chan struct{}
}

func (b slowBody) Read(p []byte) (int, error) {
	select {
	case <-b.ended:
		return 0, io.EOF
	case <-time.After(20 * time.Millisecond):
		return min(b.size, len(p)), nil
	}
}
