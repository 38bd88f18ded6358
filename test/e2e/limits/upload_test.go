package limits

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests request bodies above 1 MiB.

const photoSize = 6_000_000

func upload(size int) harness.Request {
	key := harness.NewKey()
	return harness.Request{Key: key, Body: key + strings.Repeat("x", size-len(key))}
}

func chunked(req harness.Request) harness.Request {
	req.Unframed = true
	req.Header = []string{"Transfer-Encoding: chunked"}
	req.Body = fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(req.Body), req.Body)
	return req
}

// headOnly returns a request that declares a body of the given size, but sends none of it.
func headOnly(size int) harness.Request {
	return harness.Request{Key: harness.NewKey(), Unframed: true, Header: []string{fmt.Sprint("Content-Length: ", size)}}
}

func TestDefaultLimitAdmitsUploads(t *testing.T) {
	t.Parallel()
	for buffer, limit := range map[string]int{"0": 10 * harness.MiB, "20MiB": 10 * harness.MiB, "19MiB": harness.MiB} {
		t.Run(buffer, func(t *testing.T) {
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created,
				harness.WithLimits(harness.PaymentsRoute, "max_buffered_bytes: "+buffer))
			for _, req := range []harness.Request{upload(limit), chunked(upload(limit))} {
				first := p.Send(t, req).WantFresh(t, 201)
				p.Send(t, req).WantReplayOf(t, first)
			}
			p.Send(t, headOnly(limit+1)).WantRejected(t, 413, "request_too_large")
			up.WantExecutions(t, 2)
		})
	}
}

// The limit also bounds decompression. If it followed an instance's memory, only one of these
// instances would find the key in the body, and the other would use the fingerprint.
func TestDefaultLimitGivesGzipOneKey(t *testing.T) {
	t.Parallel()
	var body bytes.Buffer
	z := gzip.NewWriter(&body)
	fmt.Fprintf(z, `{"id":"a","noise":"%x","text":"%s"}`, harness.RandomBody(1, 50_000), strings.Repeat("x", 2*harness.MiB))
	z.Close()
	req := harness.Request{Body: body.String()}
	req.Header = []string{"X-Account: ann", "Content-Type: application/json", "Content-Encoding: gzip"}

	store, up := harness.RedisStore(t), harness.NewUpstream(t, harness.Created)
	for _, buffer := range []string{"8MiB", "256MiB"} {
		p := harness.Start(t, harness.Config{Store: store, UpstreamURL: up.URL, Limits: "max_buffered_bytes: " + buffer, Routes: `
  - {name: pay, path: /pay, missing_header: derive, identity_header: X-Account, key_from: [{json: /id}, {fingerprint: 1h}], fingerprint: {enabled: false}}`})
		if res := p.Send(t, req); res.Status != 201 {
			t.Fatalf("got\n%s\nwant 201", res)
		}
	}
	up.WantExecutions(t, 1)
}

func TestUploadsYieldToOtherRequests(t *testing.T) {
	t.Parallel()
	g, open := harness.NewGate(t), harness.NewGate(t)
	open.Open()
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if len(r.Body) > harness.MiB {
			harness.Gated(g, harness.Created)(w, r)
			return
		}
		harness.TwoEvents("text/event-stream", open)(w, r)
	})
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Limits: "max_buffered_bytes: 32MiB",
		Defaults: "max_request_body: 10MiB", Routes: harness.PaymentsRoute,
	})

	// Each of these has a buffer of 8 MiB, so together they fill the share exactly.
	var running []harness.Pending
	for range 2 {
		running = append(running, p.SendAsync(chunked(upload(photoSize))))
		g.AwaitArrival(t)
	}
	for _, req := range []harness.Request{upload(100), upload(harness.MiB)} {
		stream := p.Send(t, req).WantFresh(t, 200)
		if res := p.Send(t, req); !bytes.Equal(res.Body, stream.Body) {
			t.Errorf("got\n%s\nwant the recorded stream", res)
		}
	}
	rejected, head := upload(photoSize), headOnly(photoSize)
	head.Key = rejected.Key
	p.Send(t, head).WantRejected(t, 503, "overloaded")

	g.Open()
	for _, pending := range running {
		pending.Wait(t).WantFresh(t, 201)
	}
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
	p.Send(t, rejected).WantFresh(t, 201)
	up.WantExecutions(t, 5)
}

func TestSingleUploadMayExceedTheShare(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created,
		harness.WithLimits("  - {name: payments, path: /pay, max_request_body: 7MiB}", "max_buffered_bytes: 8MiB"))
	for _, req := range []harness.Request{upload(7 * harness.MiB), chunked(upload(7 * harness.MiB))} {
		p.Send(t, req).WantFresh(t, 201)
		p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0})
	}
	up.WantExecutions(t, 2)
}

func TestStalledUploadGivesUpTheShare(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Limits: "max_buffered_bytes: 20MiB",
		Server: "body_timeout: 1h", Routes: harness.PaymentsRoute,
	})
	sent := upload(10 * harness.MiB).Bytes()
	if _, err := p.Dial(t).Write(sent[:len(sent)-1]); err != nil {
		t.Fatal(err)
	}
	p.AwaitMetricAtLeast(t, "buffered_bytes", 10*harness.MiB)

	req := upload(2 * harness.MiB)
	harness.Eventually(t, "the upload to be admitted", func() bool {
		res, err := harness.RoundTrip(p.Addr, req)
		return err == nil && res.Status == 201
	})
	up.WantExecutions(t, 1)
}

func TestObservedUploadsLeaveRoomForPayments(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		hasKey   bool
		buffered float64
	}{"without a key": {false, 0}, "with a key": {true, 2 * photoSize}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := harness.NewGate(t)
			up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
				if len(r.Body) == photoSize {
					g.Wait()
				}
				w.WriteHeader(http.StatusCreated)
				io.WriteString(w, "done")
			})
			p := harness.Start(t, harness.Config{
				Store: harness.MemoryStore(), UpstreamURL: up.URL, Limits: "max_buffered_bytes: 32MiB",
				Routes: harness.PaymentsRoute + "\n  - {name: photos, path: /photos, mode: observe, missing_header: pass-through}",
			})

			var running []harness.Pending
			for range 12 {
				req := upload(photoSize)
				req.Target = "/photos"
				if !tc.hasKey {
					req.Key = ""
				}
				running = append(running, p.SendAsync(req))
				g.AwaitArrival(t)
			}
			if got := p.Metric(t, "idemproxy_buffered_bytes"); got != tc.buffered {
				t.Errorf("%v bytes are buffered, want %v", got, tc.buffered)
			}
			p.SendAndReplay(t, upload(harness.MiB), 201)

			g.Open()
			for _, pending := range running {
				pending.Wait(t).WantFresh(t, 201)
			}
			up.WantExecutions(t, 13)
		})
	}
}
