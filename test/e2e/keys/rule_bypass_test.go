package keys

import (
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

const frontController = `  - {name: pay, path: /index.php, query: {route: pay}}`

// uploadForm returns a multipart request with a file of the given size, followed by a field named
// "route".
func uploadForm(size int, route string) harness.Request {
	return harness.Request{
		Target: "/index.php", Key: harness.NewKey(), Header: []string{"Content-Type: multipart/form-data; boundary=b"},
		Body: "--b\r\nContent-Disposition: form-data; name=\"f\"; filename=\"f\"\r\n\r\n" + strings.Repeat("x", size) +
			"\r\n--b\r\nContent-Disposition: form-data; name=\"route\"\r\n\r\n" + route + "\r\n--b--\r\n",
	}
}

func awaitBuffered(t *testing.T, p *harness.Proxy, bytes int) {
	t.Helper()
	harness.Eventually(t, fmt.Sprint(bytes, " bytes buffered"), func() bool { return p.Metric(t, "idemproxy_buffered_bytes") == float64(bytes) })
}

func TestPathInfoDoesNotBypassRules(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, frontController)
	p.SendAndReplay(t, harness.Request{Target: "/index.php/x?route=pay", Key: harness.NewKey()}, 201)
	form := uploadForm(1, "pay")
	form.Target = "/index.php/x/y"
	p.SendAndReplay(t, form, 201)
	p.Send(t, harness.Request{Target: "/index.php/x?route=cart"}).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}

func TestFormSearchFindsLateFields(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: frontController, Limits: "max_buffered_bytes: 1500KiB"})
	encoded := uploadForm(0, "")
	encoded.Header, encoded.Body = []string{"Content-Type: application/x-www-form-urlencoded"}, strings.Repeat("route=x&", 20_000)+"route=pay"
	for _, req := range []harness.Request{uploadForm(100_000, "pay"), uploadForm(1_000_000, "pay"), encoded} {
		first := p.Send(t, req).WantFresh(t, 201)
		retry := req
		retry.Unframed, retry.Header = true, append(retry.Header, "Transfer-Encoding: chunked")
		retry.Body = fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(req.Body), req.Body)
		p.Send(t, retry).WantReplayOf(t, first)
		up.WantBodyExecutions(t, req.Body, 1)
	}
	awaitBuffered(t, p, 0)
}

// TestFormSearchPassesUnguardedUploads covers forms that the proxy buffers while it searches them
// for a field to route on. A form that turns out to be unguarded must be forwarded intact, even if
// it exceeds the size limits, and its buffer must then be released.
func TestFormSearchPassesUnguardedUploads(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: frontController, Limits: "max_buffered_bytes: 2MiB"})
	req := uploadForm(3<<20, "photo")
	uploads := []harness.Pending{p.SendAsync(req), p.SendAsync(req), p.SendAsync(req), p.SendAsync(req)}
	for range uploads {
		g.AwaitArrival(t)
	}
	awaitBuffered(t, p, 0)
	g.Open()
	for _, upload := range uploads {
		upload.Wait(t).WantFresh(t, 201)
	}
	up.WantBodyExecutions(t, req.Body, len(uploads))
}

func TestFormSearchWithoutMemory(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Limits: "max_buffered_bytes: 1500KiB", Server: "body_timeout: 3s",
		Routes: frontController + "\n  - {name: trial, path: /trial.php, query: {route: pay}, mode: observe}",
	})
	running := p.SendAsync(uploadForm(1_000_000, "pay"))
	g.AwaitArrival(t)
	up.SetHandler(harness.Created)

	payment, observed := uploadForm(900_000, "pay"), uploadForm(800_000, "pay")
	observed.Target = "/trial.php"
	p.Send(t, payment).WantRejected(t, 503, "overloaded")
	p.Send(t, observed).WantFresh(t, 201)
	p.Send(t, uploadForm(1000, "photo")).WantFresh(t, 201)
	g.Open()
	running.Wait(t).WantFresh(t, 201)
	p.SendAndReplay(t, payment, 201)
	up.WantBodyExecutions(t, payment.Body, 1)
	up.WantBodyExecutions(t, observed.Body, 1)
}

func TestFormSearchAccountsForIncompleteUploads(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, frontController)
	req := uploadForm(500_000, "pay")
	c := p.Dial(t)
	c.Send(t, string(req.Bytes()[:200_000]))
	awaitBuffered(t, p, len(req.Body))
	c.Close()
	awaitBuffered(t, p, 0)
	up.WantExecutions(t, 0)
}

func TestFormSearchEvictsStalledUploadsWhenMemoryIsScarce(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: frontController, Limits: "max_buffered_bytes: 2MiB", Server: "body_timeout: 2s"})
	stalled, payment := uploadForm(400_000, "photo"), uploadForm(900_000, "pay")
	c := p.Dial(t)
	c.Send(t, string(stalled.Bytes()[:200_000]))
	awaitBuffered(t, p, len(stalled.Body))
	harness.Eventually(t, "the payment to execute", func() bool { return p.Send(t, payment).Status == 201 })
	res, err := c.Reader.ReadResponse(stalled)
	if err != nil {
		t.Fatal(err)
	}
	res.WantRejected(t, 408, "request_timeout")
	up.WantExecutions(t, 1)
}

func TestFormSearchLeavesMemoryForStreams(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	g.Open()
	up := harness.NewUpstream(t, harness.TwoEvents("text/event-stream", g))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: frontController + "\n" + harness.PaymentsRoute, Limits: "max_buffered_bytes: 4MiB"})
	upload := uploadForm(1<<20, "photo")
	for range 2 {
		p.Dial(t).Send(t, string(upload.Bytes()[:70_000]))
	}
	harness.Eventually(t, "a buffered form", func() bool { return p.Metric(t, "idemproxy_buffered_bytes") > 0 })
	for range 20 {
		req := harness.Request{Key: harness.NewKey()}
		p.Send(t, req)
		if res := p.Send(t, req); res.Get(harness.ReplayHeader) != "true" {
			t.Fatalf("the stream was not recorded:\n%s", res)
		}
	}
	up.WantExecutions(t, 20)
}

func TestFormWithoutContentTypeDoesNotBypassRules(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, frontController)
	p.SendAndReplay(t, harness.Request{Target: "/index.php", Key: harness.NewKey(), Body: "route=pay"}, 201)
	up.WantExecutions(t, 1)
}
