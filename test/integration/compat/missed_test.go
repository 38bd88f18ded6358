package compat

import (
	"bytes"
	"fmt"
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
)

// An instance briefly keeps a large response whose client has left. The other version must replay
// it, and must not mistake it for complete once its parts expire.
func TestMissedResponsesAreShared(t *testing.T) {
	t.Parallel()
	forEachDirection(t, testMissedResponse)
}

func testMissedResponse(t *testing.T, writerBinary, readerBinary string) {
	// The lease is never due for renewal, so only the mark of a disconnect counts as one.
	const routes = "  - {name: images, path: /pay, lease: 1h}"
	image := harness.RandomBody(1, partsSize)
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		cfg := harness.Config{Store: s, UpstreamURL: up.URL, Routes: routes}
		writer, reader := start(t, writerBinary, cfg), start(t, readerBinary, cfg)

		for i, expired := range []int{1, 3} { // the number of a part
			g := harness.NewGate(t)
			up.SetHandler(harness.Gated(g, func(w http.ResponseWriter, _ *harness.UpstreamRequest) { w.Write(image) }))
			req := payment()
			conn := writer.Open(t, req)
			g.AwaitArrival(t)
			conn.Close()
			writer.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, float64(i+1))
			g.Open()
			writer.AwaitMetricAtLeast(t, `requests_total{outcome="executed",route="images"}`, float64(i+1))
			if res := reader.Send(t, req); res.Status != 200 || !bytes.Equal(res.Body, image) {
				t.Fatalf("got status %d and %d bytes, want the whole response", res.Status, len(res.Body))
			}

			expirePart(t, s, expired)
			if res, err := harness.RoundTrip(reader.Addr, req); err == nil && res.Status != 409 {
				t.Errorf("without part %d: got status %d and %d bytes, want 409 or an aborted response", expired, res.Status, len(res.Body))
			}
			reader.Send(t, req).WantRejected(t, 409, "response_not_stored")
			writer.Send(t, req).WantRejected(t, 409, "response_not_stored")
		}
		up.WantExecutions(t, 2)
	})
}

// expirePart ends the TTL of part n of the store's only response in parts.
func expirePart(t *testing.T, s harness.Store, n int) {
	t.Helper()
	if s.Kind == "postgres" {
		harness.SharedPostgres(t).Exec(t, "UPDATE idemproxy.idempotency_keys SET expires_at = now() WHERE id LIKE $1", fmt.Sprintf("%s.%%.%d", s.Prefix, n))
		return
	}
	redis := harness.SharedRedis(t).Client(t)
	keys := redis.Keys(t.Context(), fmt.Sprintf("%s.*.%d", s.Prefix, n)).Val()
	if len(keys) != 1 || !redis.Expire(t.Context(), keys[0], 0).Val() {
		t.Fatalf("could not expire part %d among %q", n, keys)
	}
}
