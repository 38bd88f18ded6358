package streams

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// TestRetriesDuringLargeResponse sends retries to another instance in the middle of a large
// response. They follow a stream, and wait for the end of a download. Each must receive all of it.
func TestRetriesDuringLargeResponse(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		for _, contentType := range []string{stream, download} {
			gates := []*harness.Gate{harness.NewGate(t), harness.NewGate(t)}
			up := harness.NewUpstream(t, twoHalves(size, gates...))
			cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.ResumableRoute}
			a, b := harness.Start(t, cfg), harness.Start(t, cfg)
			for protocol, client := range harness.HTTPClients(t) {
				req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: contentType}
				all := []*http.Response{beginResponse(t, a, client, req)}
				var waiting []harness.Pending
				for range 2 {
					if contentType == stream {
						all = append(all, beginResponse(t, b, client, req))
					} else {
						waiting = append(waiting, b.SendAsync(req))
					}
				}
				n := len(up.Requests())
				other := req
				other.Body = "x"
				reused := b.SendAsync(other)
				b.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="payments"}`, float64(1+len(waiting)))
				gates[n-1].Open()
				for _, res := range all {
					if got, err := io.ReadAll(res.Body); err != nil || sha256.Sum256(got) != sha256.Sum256(harness.RandomBody(n, size)) {
						t.Errorf("%s over %s: got %d bytes and error %v, want the complete body", contentType, protocol, len(got), err)
					}
				}
				for _, retry := range waiting {
					if got := retry.Wait(t); got.Status != 200 || !bytes.Equal(got.Body, harness.RandomBody(n, size)) {
						t.Errorf("a waiting retry got status %d and %d bytes, want the complete body", got.Status, len(got.Body))
					}
				}
				// rejected only after the response has completed
				reused.Wait(t).WantRejected(t, 422, "key_reuse")
			}
			up.WantExecutions(t, 2)
		}
	})
}

// TestLargeResponseVariants records and replays compressed, encrypted responses that vary in size,
// framing, and status code.
func TestLargeResponseVariants(t *testing.T) {
	const maxBody = 2 * harness.MiB
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		var status, size int
		var contentType string
		_, _ = fmt.Sscan(string(r.Body), &status, &size, &contentType)
		w.Header().Set("Content-Type", contentType)
		if contentType == download {
			w.Header().Set("Content-Length", strconv.Itoa(size))
		} else {
			w.Header().Set("Trailer", "X-Sum")
			defer w.Header().Set("X-Sum", strconv.Itoa(size))
		}
		w.WriteHeader(status)
		_, _ = w.Write(harness.RandomBody(1, size))
	})
	s := harness.RedisStore(t)
	s.YAML += ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}"
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, max_response_body: 2MiB}`})
	clients := harness.HTTPClients(t)
	for i, c := range []struct {
		status, size int
		contentType  string
		retry        int // expected status of the retry
	}{
		{200, harness.MiB, download, 200},
		{200, harness.MiB, "text/plain", 200},
		{200, harness.MiB, stream, 200},
		{201, harness.MiB + 1, download, 201},
		{201, harness.MiB + 1, "text/plain", 201},
		{201, harness.MiB + 1, stream, 201},
		{500, maxBody, download, 500},
		{500, maxBody, "text/plain", 500},
		{200, maxBody, stream, 200},
		{200, 0, stream, 200},
		{200, maxBody + 1, download, 409},
		{200, maxBody + 1, "text/plain", 409},
		{200, maxBody + 1, stream, 409},
		{502, maxBody, download, 409},
		{503, maxBody, "text/plain", 409},
		{504, 100, stream, 409},
		{429, maxBody, download, 429},
		{429, maxBody, stream, 429}, // a 429 releases the key
	} {
		req := harness.Request{Target: "/pay", Key: harness.NewKey(), Body: fmt.Sprint(c.status, " ", c.size, " ", c.contentType)}
		for _, want := range []int{c.status, c.retry} {
			protocol := []string{"HTTP/1.1", "h2c"}[i%2]
			i++
			res := p.Post(t.Context(), t, clients[protocol], req)
			got, err := io.ReadAll(res.Body)
			complete := bytes.Equal(got, harness.RandomBody(1, c.size)) && (c.contentType == download || res.Trailer.Get("X-Sum") == strconv.Itoa(c.size))
			if err != nil || res.StatusCode != want || complete == (want == 409) {
				t.Errorf("%s over %s: got status %d, %d bytes, header %v, error %v; want status %d", req.Body, protocol, res.StatusCode, len(got), res.Header, err, want)
			}
		}
		up.WantBodyExecutions(t, req.Body, map[bool]int{true: 2, false: 1}[c.status == 429])
	}
}
