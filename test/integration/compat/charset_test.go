package compat

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/http"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/htmlindex"

	"idemproxy/test/e2e/harness"
)

// randomXMLRequest returns a call whose encoding, declaration, and Content-Type are unrelated.
func randomXMLRequest(rng *rand.Rand, n int) harness.Request {
	pick := func(values ...string) string { return values[rng.IntN(len(values))] }
	charsets := []string{"utf-8", "utf-16", "iso-8859-1", "windows-1251", "shift_jis", "gbk", "iso-2022-jp"}
	label := func(format string) string {
		return pick("", fmt.Sprintf(format, pick(charsets...)), fmt.Sprintf(format, pick(append(charsets, "cp850", "")...)))
	}

	body := label(`<?xml version="1.0" encoding="%s"?>`) +
		fmt.Sprintf("<pay><order>%d %s</order><note>%s</note></pay>", n, pick("A", "Müller", "Á€", "заказ", "注文・"), pick("", "ü", "日"))
	switch name := pick(charsets...); name {
	case "utf-8":
		body = pick("", "\ufeff") + body
	case "utf-16":
		body = harness.UTF16([]binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian}[rng.IntN(2)], pick("", "\ufeff")+body)
	default:
		charset, _ := htmlindex.Get(name)
		body, _ = encoding.HTMLEscapeUnsupported(charset.NewEncoder()).String(body)
	}

	req := harness.Request{Header: []string{"Content-Type: text/xml" + label("; charset=%s")}, Body: body}
	if rng.IntN(3) == 0 {
		req.Key = harness.NewKey()
	}
	return req
}

// Version 1.1.0 records such a failure, and its record is still replayed.
func TestMislabeledFailureFreesOnlyNewKeys(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "text/plain; charset=iso-8859-1")
		fmt.Fprint(w, "失败")
	})
	cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: `
  - {name: pay, path: /, on_unknown_outcome: at-least-once, error_if: [{body_not_matches: ^success}]}`}
	old, current := start(t, oldBinary(), cfg), start(t, newBinary(), cfg)

	req := harness.Request{Key: harness.NewKey()}
	current.Send(t, req).WantFresh(t, 200)
	recorded := old.Send(t, req).WantFresh(t, 200)
	current.Send(t, req).WantReplayOf(t, recorded)
	up.WantExecutions(t, 2)
	if got := len(current.ListKeys(t, "failed=true")); got != 1 {
		t.Errorf("got %d failed keys, want 1", got)
	}
}

// A replay shows that both the key ID and the fingerprint are unchanged.
func TestXMLKeysAreUnchangedInAnyCharset(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	cfg := harness.Config{Store: harness.RedisStore(t), UpstreamURL: up.URL, Routes: `
  - {name: xml, path: /, missing_header: derive, key_from: [{xml: /pay/order}], fingerprint: {body: xml}}`}
	old, current := start(t, oldBinary(), cfg), start(t, newBinary(), cfg)

	const requests = 1000
	rng := rand.New(rand.NewPCG(1, 1))
	executed := 0
	for n := range requests {
		req := randomXMLRequest(rng, n)
		if first := old.Send(t, req); first.Status != 400 {
			current.Send(t, req).WantReplayOf(t, first.WantFresh(t, 201))
			executed++
		}
	}
	up.WantExecutions(t, executed)
	if executed < requests/2 {
		t.Errorf("only %d of %d requests were readable", executed, requests)
	}
}
