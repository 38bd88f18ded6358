package protocol

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// An HTTP/2 request carries its host in Punycode. The time to encode a label is quadratic in its
// number of different characters, so one long label could cost seconds of CPU time. The encoder
// must reject it instead, and the request then never reaches the upstream.
func TestLongNonASCIIHostIsNotEncoded(t *testing.T) {
	t.Parallel()
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	l := harness.Listen(t)
	up := harness.ServeUpstream(t, l, &h2c, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + l.Addr().String(), Routes: harness.PaymentsRoute})
	// The server accepts a non-ASCII host only in the absolute form of the request target.
	get := func(host string) *harness.Response {
		return p.Send(t, harness.Request{Method: "GET", Target: "http://" + host + "/"})
	}

	var label strings.Builder
	for i := range rune(20_000) {
		label.WriteRune('一' + i)
	}
	res := get(label.String())
	up.WantExecutions(t, 0)
	res.WantRejected(t, 502, "upstream_unreachable")

	get("中文.example").WantFresh(t, 201)
	if got, want := up.Last(t).Host, "xn--fiq228c.example"; got != want {
		t.Errorf("the upstream got the host %q, want %q", got, want)
	}
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
}
