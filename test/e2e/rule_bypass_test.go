package e2e

import (
	"fmt"
	"strings"
	"testing"
)

const frontController = `  - {name: pay, path: /index.php, query: {route: pay}}`

// uploadForm returns a multipart request whose route field follows a file of the given size.
func uploadForm(size int, route string) request {
	return request{
		target: "/index.php", key: newKey(), header: []string{"Content-Type: multipart/form-data; boundary=b"},
		body: "--b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"f\"\r\n\r\n" + strings.Repeat("x", size) +
			"\r\n--b\r\nContent-Disposition: form-data; name=\"route\"\r\n\r\n" + route + "\r\n--b--\r\n",
	}
}

func (p *proxy) awaitBuffered(t *testing.T, bytes int) {
	t.Helper()
	eventually(t, fmt.Sprint(bytes, " bytes buffered"), func() bool { return p.metric(t, "idemproxy_buffered_bytes") == float64(bytes) })
}

func TestPathInfoDoesNotBypassRules(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, frontController)
	p.twice(t, request{target: "/index.php/x?route=pay", key: newKey()}, 201)
	form := uploadForm(1, "pay")
	form.target = "/index.php/x/y"
	p.twice(t, form, 201)
	p.send(t, request{target: "/index.php/x?route=cart"}).fresh(t, 201)
	up.saw(t, 3)
}

func TestFormSearchFindsLateFields(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	p := start(t, setup{store: memory(), upstream: up.url, routes: frontController, limits: "max_buffered_bytes: 1500KiB"})
	encoded := uploadForm(0, "")
	encoded.header, encoded.body = []string{"Content-Type: application/x-www-form-urlencoded"}, strings.Repeat("route=x&", 20_000)+"route=pay"
	for _, req := range []request{uploadForm(100_000, "pay"), uploadForm(1_000_000, "pay"), encoded} {
		first := p.send(t, req).fresh(t, 201)
		retry := req
		retry.unframed, retry.header = true, append(retry.header, "Transfer-Encoding: chunked")
		retry.body = fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(req.body), req.body)
		p.send(t, retry).replays(t, first)
		up.executed(t, req.body, 1)
	}
	p.awaitBuffered(t, 0)
}

// Unguarded forms pass intact even if they exceed every limit, and hold no memory once they are forwarded.
func TestFormSearchPassesUnguardedUploads(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, held(g, created))
	p := start(t, setup{store: memory(), upstream: up.url, routes: frontController, limits: "max_buffered_bytes: 2MiB"})
	req := uploadForm(3<<20, "photo")
	uploads := []pending{p.begin(req), p.begin(req), p.begin(req), p.begin(req)}
	for range uploads {
		g.arrived(t)
	}
	p.awaitBuffered(t, 0)
	g.open()
	for _, upload := range uploads {
		upload.wait(t).fresh(t, 201)
	}
	up.executed(t, req.body, len(uploads))
}

func TestFormSearchWithoutMemory(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	up := newUpstream(t, held(g, created))
	p := start(t, setup{
		store: memory(), upstream: up.url, limits: "max_buffered_bytes: 1500KiB", server: "body_timeout: 3s",
		routes: frontController + "\n  - {name: trial, path: /trial.php, query: {route: pay}, mode: observe}",
	})
	running := p.begin(uploadForm(1_000_000, "pay"))
	g.arrived(t)
	up.responds(created)

	payment, observed := uploadForm(900_000, "pay"), uploadForm(800_000, "pay")
	observed.target = "/trial.php"
	p.send(t, payment).refused(t, 503, "overloaded")
	p.send(t, observed).fresh(t, 201)
	p.send(t, uploadForm(1000, "photo")).fresh(t, 201)
	g.open()
	running.wait(t).fresh(t, 201)
	p.twice(t, payment, 201)
	up.executed(t, payment.body, 1)
	up.executed(t, observed.body, 1)
}

func TestFormSearchAccountsForIncompleteUploads(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, frontController)
	req := uploadForm(500_000, "pay")
	c := p.dial(t)
	c.send(t, string(req.bytes()[:200_000]))
	p.awaitBuffered(t, len(req.body))
	c.Close()
	p.awaitBuffered(t, 0)
	up.saw(t, 0)
}

func TestFormSearchEvictsStalledUploadsWhenMemoryIsScarce(t *testing.T) {
	t.Parallel()
	up := newUpstream(t, created)
	p := start(t, setup{store: memory(), upstream: up.url, routes: frontController, limits: "max_buffered_bytes: 2MiB", server: "body_timeout: 2s"})
	stalled, payment := uploadForm(400_000, "photo"), uploadForm(900_000, "pay")
	c := p.dial(t)
	c.send(t, string(stalled.bytes()[:200_000]))
	p.awaitBuffered(t, len(stalled.body))
	eventually(t, "the payment executed", func() bool { return p.send(t, payment).status == 201 })
	res, err := c.wire.response(stalled)
	if err != nil {
		t.Fatal(err)
	}
	res.refused(t, 408, "request_timeout")
	up.saw(t, 1)
}

func TestFormSearchLeavesMemoryForStreams(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	g.open()
	up := newUpstream(t, events(stream, g))
	p := start(t, setup{store: memory(), upstream: up.url, routes: frontController + "\n" + payments, limits: "max_buffered_bytes: 4MiB"})
	upload := uploadForm(1<<20, "photo")
	for range 2 {
		p.dial(t).send(t, string(upload.bytes()[:70_000]))
	}
	eventually(t, "a buffered form", func() bool { return p.metric(t, "idemproxy_buffered_bytes") > 0 })
	for range 20 {
		req := request{key: newKey()}
		p.send(t, req)
		if res := p.send(t, req); res.get(replayHeader) != "true" {
			t.Fatalf("the stream was not recorded:\n%s", res)
		}
	}
	up.saw(t, 20)
}

func TestFormWithoutContentTypeDoesNotBypassRules(t *testing.T) {
	t.Parallel()
	up, p := startBoth(t, memory(), created, frontController)
	p.twice(t, request{target: "/index.php", key: newKey(), body: "route=pay"}, 201)
	up.saw(t, 1)
}
