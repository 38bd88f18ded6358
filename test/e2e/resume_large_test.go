package e2e

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// Clients of another replica join in the middle of a large response, and get all of it.
func TestOthersFollowALargeResponse(t *testing.T) {
	eachShared(t, func(t *testing.T, s storage) {
		for _, kind := range []string{stream, download} {
			gates := []*gate{newGate(t), newGate(t)}
			up := newUpstream(t, halves(size, gates...))
			cfg := setup{store: s, upstream: up.url, routes: resumable}
			a, b := start(t, cfg), start(t, cfg)
			for protocol, client := range bothClients(t) {
				req := request{target: "/pay", key: newKey(), body: kind}
				all := []*http.Response{a.begun(t, client, req), b.begun(t, client, req), b.begun(t, client, req)}
				n := len(up.all())
				other := req
				other.body = "x"
				reused := b.begin(other)
				b.grew(t, `waiting{route="payments"}`, 1)
				gates[n-1].open()
				for _, res := range all {
					if got, err := io.ReadAll(res.Body); err != nil || sha256.Sum256(got) != sha256.Sum256(content(n, size)) {
						t.Errorf("%s over %s: %d bytes, %v", kind, protocol, len(got), err)
					}
				}
				reused.wait(t).refused(t, 422, "key_reuse") // it waited for the end
			}
			up.saw(t, 2)
		}
	})
}

// Responses of all sizes, lengths and statuses are recorded, encrypted and compressed, and replayed.
func TestLargeResponsesOfAllKinds(t *testing.T) {
	const most = 2 * mebibyte
	up := newUpstream(t, func(w http.ResponseWriter, r *received) {
		var status, size int
		var kind string
		_, _ = fmt.Sscan(string(r.body), &status, &size, &kind)
		w.Header().Set("Content-Type", kind)
		if kind == download {
			w.Header().Set("Content-Length", itoa(size))
		} else {
			w.Header().Set("Trailer", "X-Sum")
			defer w.Header().Set("X-Sum", itoa(size))
		}
		w.WriteHeader(status)
		_, _ = w.Write(content(1, size))
	})
	s := sharedRedis(t)
	s.yaml += ", compress_above: 1KiB, encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}"
	p := start(t, setup{store: s, upstream: up.url, routes: `  - {name: payments, path: /pay, max_response_body: 2MiB}`})
	clients := bothClients(t)
	for i, c := range []struct {
		status, size int
		kind         string
		retry        int // its status
	}{
		{200, mebibyte, download, 200},
		{200, mebibyte, "text/plain", 200},
		{200, mebibyte, stream, 200},
		{201, mebibyte + 1, download, 201},
		{201, mebibyte + 1, "text/plain", 201},
		{201, mebibyte + 1, stream, 201},
		{500, most, download, 500},
		{500, most, "text/plain", 500},
		{200, most, stream, 200},
		{200, 0, stream, 200},
		{200, most + 1, download, 409},
		{200, most + 1, "text/plain", 409},
		{200, most + 1, stream, 409},
		{502, most, download, 409},
		{503, most, "text/plain", 409},
		{504, 100, stream, 409},
		{429, most, download, 429},
		{429, most, stream, 429}, // released
	} {
		req := request{target: "/pay", key: newKey(), body: fmt.Sprint(c.status, " ", c.size, " ", c.kind)}
		for _, want := range []int{c.status, c.retry} {
			protocol := []string{"HTTP/1.1", "h2c"}[i%2]
			i++
			res := p.askAt(t.Context(), t, clients[protocol], req)
			got, err := io.ReadAll(res.Body)
			isWhole := bytes.Equal(got, content(1, c.size)) && (c.kind == download || res.Trailer.Get("X-Sum") == itoa(c.size))
			if err != nil || res.StatusCode != want || isWhole == (want == 409) {
				t.Errorf("%s over %s: %d, %d bytes, %v, %v", req.body, protocol, res.StatusCode, len(got), res.Header, err)
			}
		}
		up.executed(t, req.body, map[bool]int{true: 2, false: 1}[c.status == 429])
	}
}
