package limits

import (
	"bytes"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// After a double click, the proxy holds the unread part of a large response for the first client.
// That client has stalled, but must not be disconnected when payments use up the memory.
func TestDoubleClickBesidePaymentsWithScarceMemory(t *testing.T) {
	t.Parallel()
	const payments = 32 // of 1 MiB each, which is all of the memory
	image := harness.RandomBody(1, 7*harness.MiB)
	download, paying := harness.NewGate(t), harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if string(r.Body) != "image" {
			harness.Gated(paying, harness.Text(201, ""))(w, r)
			return
		}
		download.Wait()
		w.Header().Set("Content-Length", strconv.Itoa(len(image)))
		_, _ = w.Write(image)
	})
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStore(t), UpstreamURL: up.URL, Limits: "max_buffered_bytes: 32MiB",
		Routes: "  - {name: payments, path: /pay, in_flight: wait}",
	})

	click := harness.Request{Key: harness.NewKey(), Body: "image"}
	first := p.Open(t, click)
	_ = first.Conn.(*net.TCPConn).SetReadBuffer(64 << 10) // keeps the response out of the kernel
	download.AwaitArrival(t)
	second := p.StartWaiters(t, 1, click)[0]
	download.Open()
	if got := second.Wait(t); got.Status != 200 || !bytes.Equal(got.Body, image) {
		t.Fatalf("second click: got %.300s, want the image", got)
	}

	var requests []harness.Request
	var responses []harness.Pending
	for i := range payments {
		requests = append(requests, harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", harness.MiB-1)})
		before := len(up.Requests())
		responses = append(responses, p.SendAsync(requests[i]))
		harness.Eventually(t, "the payment to be forwarded or rejected", func() bool {
			return len(responses[i]) > 0 || len(up.Requests()) > before
		})
	}
	if forwarded := len(up.Requests()) - 1; forwarded < payments*3/4-1 || forwarded == payments {
		t.Errorf("%d of %d payments were forwarded, want those that fit beside the download", forwarded, payments)
	}
	paying.Open()
	for i, response := range responses {
		if got := <-response; got.Err != nil || got.Response.Status != 201 {
			p.Send(t, requests[i]).WantFresh(t, 201)
		}
	}

	if got, err := first.Reader.ReadResponse(click); err != nil || !bytes.Equal(got.Body, image) {
		t.Errorf("first click: got error %v, want the whole image", err)
	}
	up.WantExecutions(t, 1+payments)
	p.AwaitMetrics(t, map[string]float64{"buffered_bytes": 0, "stalled_clients_disconnected_total": 0})
}

// The unread part of a double click's response would fit only if paused uploads were disconnected.
func TestDoubleClickDisconnectsNoPausedUpload(t *testing.T) {
	t.Parallel()
	const uploads, rest = 15, 100
	image := harness.RandomBody(1, 7*harness.MiB)
	download := harness.NewGate(t)
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if string(r.Body) == "image" {
			download.Wait()
			w.Header().Set("Content-Length", strconv.Itoa(len(image)))
			_, _ = w.Write(image)
		}
	})
	p := harness.Start(t, harness.Config{
		Store: harness.RedisStore(t), UpstreamURL: up.URL, Limits: "max_buffered_bytes: 32MiB",
		Routes: "  - {name: payments, path: /pay, in_flight: wait}",
	})

	paused := map[*harness.Conn]harness.Request{}
	for range uploads {
		upload := harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", 1_000_000)}
		c, text := p.Dial(t), string(upload.Bytes())
		c.Send(t, text[:len(text)-rest])
		paused[c] = upload
	}
	p.AwaitMetricAtLeast(t, "buffered_bytes", uploads*1_000_000)
	time.Sleep(1500 * time.Millisecond) // only a client that has stalled for a while is disconnected

	click := harness.Request{Key: harness.NewKey(), Body: "image"}
	first := p.Open(t, click)
	_ = first.Conn.(*net.TCPConn).SetReadBuffer(64 << 10)
	download.AwaitArrival(t)
	second := p.StartWaiters(t, 1, click)[0]
	download.Open()
	<-second

	for c, upload := range paused {
		c.Send(t, strings.Repeat("x", rest))
		if got, err := c.Reader.ReadResponse(upload); err != nil || got.Status != 200 {
			t.Errorf("upload: got error %v and response %v, want 200", err, got)
		}
	}
	if got, err := first.Reader.ReadResponse(click); err != nil || !bytes.Equal(got.Body, image) {
		t.Errorf("first click: got error %v, want the whole image", err)
	}
	up.WantExecutions(t, 1+uploads)
}
