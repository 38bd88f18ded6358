package resend

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestOperationIDIsScopedAndStable(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), nil, `
  - {name: payments, path: /pay/, identity_header: X-Account}
  - {name: events, path: /events, missing_header: derive, key_from: [{json: /id}]}
  - {name: forms, path: /form, identity_header: X-Account, missing_header: derive, key_from: [{fingerprint: 1m}]}`)
	idOf := func(req harness.Request, h harness.Handler, status int) string {
		t.Helper()
		up.SetHandler(withID(h))
		if res := p.Send(t, req).WantFresh(t, status); res.Values(operationHeader) != nil {
			t.Errorf("the client received the operation ID:\n%s", res)
		}
		return up.Last(t).Header.Get(operationHeader)
	}
	req := harness.Request{Target: "/pay/old", Key: harness.NewKey(), Header: harness.AccountHeader()}
	id := idOf(req, harness.Text(429, ""), 429)
	p.AwaitLog(t, `"key_hash":"`+id+`"`)

	quoted, hop, other := req, req, req
	quoted.Key, hop.Target, other.Header = `"`+req.Key+`"`, "/pay/new", []string{"X-Account: bob"}
	if got := idOf(quoted, redirect(307, hop.Target), 307); got != id {
		t.Errorf("after a release: got ID %q, want %q", got, id)
	}
	if got := idOf(hop, harness.Created, 201); got != id {
		t.Errorf("on a redirect's hop: got ID %q, want %q", got, id)
	}
	if res := p.Send(t, hop); res.Get(harness.ReplayHeader) != "true" || res.Values(operationHeader) != nil {
		t.Errorf("want a replay without the operation ID:\n%s", res)
	}
	if got := idOf(other, harness.Created, 201); got == id || got == "" {
		t.Errorf("another client with the same key: got ID %q, want one other than %q", got, id)
	}
	if idOf(harness.Request{Target: "/events", Body: `{"id": 1}`}, harness.Created, 201) == "" {
		t.Error("a key from a selector has no operation ID")
	}
	if got := idOf(harness.Request{Target: "/form", Header: harness.AccountHeader()}, harness.Created, 201); got != "" {
		t.Errorf("a key from a fingerprint has the operation ID %q, which a deliberate repeat would share", got)
	}
}

// A forged ID could make the service return another client's result, or swallow that client's
// payment.
func TestClientCannotSetOperationID(t *testing.T) {
	t.Parallel()
	const forged = "forged-operation-id"
	received := make(chan string, 1)
	up := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		var fields strings.Builder
		_, _ = r.Header.Write(&fields), r.Trailer.Write(&fields)
		received <- fields.String()
	}))
	up.Config.Protocols = new(http.Protocols)
	up.Config.Protocols.SetHTTP1(true)
	up.Config.Protocols.SetUnencryptedHTTP2(true)
	up.Start()
	t.Cleanup(up.Close)
	for _, scheme := range []string{"http", "h2c"} {
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: scheme + "://" + up.Listener.Addr().String(), Routes: harness.PaymentsRoute + `
  - {name: optional, path: /optional, header_name: X-Key, missing_header: pass-through}
  - {name: observed, path: /observed, mode: observe}
  - {name: off, path: /off, mode: "off"}`})
		for _, target := range []string{"/pay", "/optional", "/observed", "/off", "/unmatched"} {
			for _, name := range []string{operationHeader, "idempotency_operation", "IDEMPOTENCY.OPERATION"} {
				field := name + ": " + forged
				chunked := func(announced string) harness.Request {
					return harness.Request{Unframed: true, Header: []string{"Transfer-Encoding: chunked", "Trailer: " + announced}, Body: "1\r\nx\r\n0\r\nX-Sum: 1\r\n" + field + "\r\n\r\n"}
				}
				for _, req := range []harness.Request{{Header: []string{field, "Connection: " + operationHeader}}, {Header: []string{field}}, chunked(name), chunked("X-Sum")} {
					req.Target, req.Key = target, harness.NewKey()
					p.Send(t, req).WantFresh(t, 200)
					got := harness.Receive(t, "the upstream request", received)
					if strings.Contains(got, forged) || strings.Contains(got, operationHeader) != (target == "/pay") {
						t.Errorf("%s upstream, %s with %q: the upstream received\n%s", scheme, target, req.Header, got)
					}
				}
			}
		}
	}
}

func TestPassThroughHasOperationID(t *testing.T) {
	t.Parallel()
	s, healthy := start(t, harness.MemoryStore(), route())
	down := harness.Start(t, harness.Config{
		Store: harness.RedisStoreAt(harness.LocalAddr(1), harness.StoreTimeout), UpstreamURL: s.URL, Routes: route("on_store_failure: pass-through"),
	})
	req := newPayment()
	first := healthy.Send(t, req).WantFresh(t, 201)
	if res := down.Send(t, req).WantFresh(t, 201); !bytes.Equal(res.Body, first.Body) || res.Values(operationHeader) != nil {
		t.Errorf("want the first charge without the operation ID:\n%s", res)
	}
	s.want(t, req, 2, 1)
}

// The inner proxy removes the outer one's ID in both directions, so the outer one never has
// evidence.
func TestOnlyInnermostProxyResends(t *testing.T) {
	t.Parallel()
	s, inner := start(t, harness.MemoryStore(), route())
	outer := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + inner.Addr, Routes: route("version: outer")})
	outer.Send(t, newPayment()).WantFresh(t, 201)
	req := s.loseResponse(t, outer, newPayment())
	wantUnknown(t, outer.Send(t, req), false)
	inner.Send(t, req).WantFresh(t, 201)
	s.want(t, req, 2, 1)
}

func TestOuterProxyDoesNotRecordInconclusiveResend(t *testing.T) {
	t.Parallel()
	s, inner := start(t, harness.MemoryStore(), route())
	outer := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + inner.Addr, Routes: "  - {name: payments, path: /pay, on_unknown_outcome: release}"})
	req := s.loseResponse(t, outer, newPayment())
	wantUnknown(t, s.sendWith(t, outer, req, harness.Text(404, "no route")), true)
	outer.SendAndReplay(t, req, 201)
	s.want(t, req, 3, 1)
}

func TestInterimResponseHasNoOperationID(t *testing.T) {
	t.Parallel()
	s, p := start(t, harness.MemoryStore(), route())
	s.SetHandler(withID(func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.WriteHeader(103)
		w.WriteHeader(201)
	}))
	c := p.Open(t, newPayment())
	var all strings.Builder
	for !strings.Contains(all.String(), " 201 ") {
		line, err := c.Reader.ReadLine()
		if err != nil {
			t.Fatal(err)
		}
		all.WriteString(line + "\n")
	}
	if strings.Contains(all.String(), operationHeader) {
		t.Errorf("the client received the operation ID:\n%s", all.String())
	}
}
