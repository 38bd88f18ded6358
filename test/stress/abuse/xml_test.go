package abuse

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

// xmlRoute reads XML in every way, with paths that search the whole document. An error frees its
// key, so that the attacks don't fill the store instead.
const xmlRoute = `  - {name: x, path: /x/, version: x, missing_header: pass-through, max_request_body: 10MiB,
    key_from: [{all: [{xml: //method, equals: pay}, {xml: "//member[name='id']//value/string"}]}], reference: {xml: //a//order},
    fingerprint: {body: xml, ignore: [//a, //*/@at]}, on_unknown_outcome: at-least-once,
    release_if: [{xml: //Fault, equals: busy}], error_if: [{xml: //error}, {json: /error}]`

// denseXML returns a failed payment that has n of the nodes that take the most memory.
func denseXML(n int) string {
	return "<a><method>pay</method><error>1</error>" + strings.Repeat("t<a>t</a>", n) + "</a>"
}

// largestXML has nearly as many nodes as the proxy reads.
var largestXML = denseXML(39_990)

// noise is an incompressible comment. Without it, the proxy would not expand gzip to 10 MB.
var noise = fmt.Sprintf("<!--%x-->", harness.RandomBody(1, 100_000))

func gzipText(text string) string {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	_, _ = io.WriteString(z, text)
	_ = z.Close()
	return b.String()
}

func xmlRequest(body string, header ...string) harness.Request {
	return harness.Request{Target: "/x/", Header: append(header, "Content-Type: text/xml"), Body: body}
}

func TestCostlyXML(t *testing.T) {
	text := func(s string, n int) string { return "<a>" + strings.Repeat(s, n) + "</a>" }
	for _, c := range []struct {
		name, what string
		clients    int
		req        harness.Request
	}{
		{"small", "XML with 990 elements in 4 kB", 900, xmlRequest(text("<a/>", 990))},
		{"medium", "XML with 7,000 elements in 64 kB", 300, xmlRequest(denseXML(7000))},
		{"large", "XML with 40,000 elements", 60, xmlRequest(largestXML)},
		{"too many attributes", "an XML element with 2,000,000 attributes", 16, xmlRequest("<a" + strings.Repeat(` b=""`, 2e6) + "/>")},
		{
			"predicate", "an XML-RPC member with 20,000 names and 20,000 values", 16,
			xmlRequest("<member>" + strings.Repeat("<name>id</name><value/>", 19_990) + "</member>"),
		},
		{
			"nested", "1 MB of XML text below 200 levels", 16,
			xmlRequest(strings.Repeat("<member><name>", 100) + strings.Repeat("<![CDATA["+strings.Repeat("t", 500_000)+"]]>", 2) + strings.Repeat("</name></member>", 100)),
		},
		{"declaration", "an XML declaration of 10 MB", 16, xmlRequest(`<?xml version="` + strings.Repeat("\x01", 10e6) + `"?><a/>`)},
		{"name", "a malformed XML tag with a name of 10 MB", 16, xmlRequest("<a></" + strings.Repeat("n", 10e6) + " x>")},
		{"text", "10 MB of XML text", 16, xmlRequest(text("t", 10e6))},
		{"gzip", "gzip that expands to 10 MB of XML text", 32, xmlRequest(gzipText(noise+text("t", 10e6)), "Content-Encoding: gzip")},
		{"charset", "XML whose character set triples it to 4 MB", 16, xmlRequest(`<?xml version="1.0" encoding="cp1252"?>` + text("\x80", 1_390_000))},
	} {
		t.Run(c.name, func(t *testing.T) {
			scenario{
				Description: fmt.Sprintf("%d clients repeat %s", c.clients, c.what),
				Config:      harness.Config{Routes: xmlRoute + "}"}, MayReject: len(c.req.Body)*c.clients > 32*harness.MiB,
			}.run(t, func(p *harness.Proxy) { repeatCostly(t, p, c.clients, c.req) })
		})
	}
}

// This body has both the most nodes and the most text that the XML-RPC recipe allows.
func TestHugeXML(t *testing.T) {
	body := "<a>" + largestXML + strings.Repeat("t", 9_800_000) + "</a>"
	plain, compressed := xmlRequest(body), xmlRequest(gzipText(noise+body), "Content-Encoding: gzip")
	scenario{
		Description: "8 clients repeat XML with 40,000 elements and 10 MB of text, half of them in gzip",
		Config:      harness.Config{Routes: xmlRoute + "}"}, MayReject: true,
	}.run(t, func(p *harness.Proxy) {
		var attackers sync.WaitGroup
		attackers.Go(func() { repeatCostly(t, p, 4, plain) })
		attackers.Go(func() { repeatCostly(t, p, 4, compressed) })
		attackers.Wait()
	})
}

// A running request must not keep its key, which is far larger than its body.
func TestLongKeys(t *testing.T) {
	const clients = 300
	gate := harness.NewGate(t)
	scenario{
		Description: "300 running requests have a key of 1 MB in 11 kB of gzip",
		Config: harness.Config{
			Routes: "  - {name: x, path: /x/, version: x, missing_header: derive, key_from: [{xml: /key}], identity_header: X-Account}",
		},
		Upstream: func(http.ResponseWriter, *http.Request) { gate.Wait() },
	}.run(t, func(p *harness.Proxy) {
		var running []harness.Pending
		for i := range clients {
			key := fmt.Sprintf("%d%x%s", i, harness.RandomBody(1, 9000), strings.Repeat("k", 950_000))
			running = append(running, p.SendAsync(xmlRequest(gzipText("<key>"+key+"</key>"), "Content-Encoding: gzip", "X-Account: a")))
			gate.AwaitArrival(t)
		}
		gate.Open()
		for _, response := range running {
			response.Wait(t).WantFresh(t, http.StatusOK)
		}
	})
}

// respondTogether returns an upstream that answers each group of n requests at the same moment.
func respondTogether(n int64, body string) http.HandlerFunc {
	var arrived atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.Header.Get("Idempotency-Key") == "" {
			return
		}
		group := (arrived.Add(1) + n - 1) / n
		harness.Poll(func() bool { return arrived.Load() >= group*n })
		if strings.HasPrefix(body, "\x1f\x8b") {
			w.Header().Set("Content-Encoding", "gzip")
		}
		w.Header().Set("Content-Length", fmt.Sprint(len(body)))
		_, _ = io.WriteString(w, body)
	}
}

// requestFailures sends two rounds of requests from each client.
func requestFailures(t *testing.T, p *harness.Proxy, clients int) {
	var senders sync.WaitGroup
	for range clients {
		senders.Go(func() {
			for range 2 {
				if res, err := harness.RoundTrip(p.Addr, harness.Request{Target: "/x/", Key: harness.NewKey()}); err != nil || res.Status != 200 {
					t.Errorf("got %v, %v; want the upstream's response", res, err)
				}
			}
		})
	}
	senders.Wait()
}

// wantAllMatched checks that error_if has freed the key of each of requestFailures.
func wantAllMatched(t *testing.T, p *harness.Proxy, clients int) {
	p.AwaitMetrics(t, map[string]float64{`requests_total{outcome="released",route="x"}`: float64(2 * clients)})
}

func TestCostlyConditions(t *testing.T) {
	for _, c := range []struct {
		name, what string
		clients    int
		body       string
	}{
		{"small", "XML with 440 elements in 4 kB", 400, denseXML(440)},
		{"small gzip", "gzip that expands to that XML", 400, gzipText(denseXML(440))},
		{"medium", "XML with 7,000 elements in 64 kB", 300, denseXML(7000)},
		{"large", "XML with 40,000 elements", 60, largestXML},
		{"gzip", "gzip that expands to XML with 40,000 elements", 200, gzipText(largestXML)},
		{"JSON", "gzip that expands to 1 MB of JSON", 400, gzipText(`{"error": "` + strings.Repeat("t", 1e6) + `"}`)},
	} {
		t.Run(c.name, func(t *testing.T) {
			scenario{
				Description: fmt.Sprintf("`error_if` reads %d simultaneous responses of %s", c.clients, c.what),
				Config:      harness.Config{Routes: xmlRoute + "}"}, Upstream: respondTogether(int64(c.clients), c.body),
			}.run(t, func(p *harness.Proxy) {
				requestFailures(t, p, c.clients)
				wantAllMatched(t, p, c.clients)
			})
		})
	}
}

// Requests and responses have separate limits, which must fit in the container together.
func TestCostlyXMLInBothDirections(t *testing.T) {
	const clients = 60
	for _, mode := range []string{"enforce", "observe"} {
		t.Run(mode, func(t *testing.T) {
			scenario{
				Description: "With `mode: " + mode + "`, requests and gzip responses have XML with 7,000 and 40,000 elements",
				Config:      harness.Config{Routes: xmlRoute + ", mode: " + mode + "}"}, Upstream: respondTogether(clients, gzipText(largestXML)),
			}.run(t, func(p *harness.Proxy) {
				var attackers sync.WaitGroup
				attackers.Go(func() { repeatCostly(t, p, 16, xmlRequest(largestXML)) })
				attackers.Go(func() { repeatCostly(t, p, 100, xmlRequest(denseXML(7000))) })
				requestFailures(t, p, clients)
				attackers.Wait()
				if mode == "enforce" {
					wantAllMatched(t, p, clients)
				}
			})
		})
	}
}
