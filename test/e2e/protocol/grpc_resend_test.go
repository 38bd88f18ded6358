package protocol

import (
	"net/http"
	"testing"

	"google.golang.org/grpc/codes"

	"idemproxy/test/e2e/harness"
)

// A gRPC error has HTTP status 200, and a service may send the operation ID as a header or a
// trailer.
func TestGRPCResend(t *testing.T) {
	t.Parallel()
	respond := func(status string, withID, trailersOnly bool) harness.Handler {
		return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			w.Header().Set("Content-Type", "application/grpc")
			prefix := ""
			if !trailersOnly {
				prefix = http.TrailerPrefix
				_, _ = w.Write(r.Body)
				w.(http.Flusher).Flush()
			}
			w.Header().Set(prefix+"Grpc-Status", status)
			if withID {
				w.Header().Set(prefix+"Idempotency-Operation", r.Header.Get("Idempotency-Operation"))
			}
		}
	}
	l, protocols := harness.Listen(t), new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	up := harness.ServeUpstream(t, l, protocols, nil)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + l.Addr().String(), Routes: `
  - {name: payments, path: /shop.Till/Pay, on_unknown_outcome: resend}`})
	conn, key := dialGRPC(t, p), harness.NewKey()
	call := func(h harness.Handler, want codes.Code, code string) {
		t.Helper()
		up.SetHandler(h)
		if trailer := callPay(t, conn, "tea", want, code, "idempotency-key", key); trailer.Get("idempotency-operation") != nil {
			t.Errorf("the client received the operation ID: %v", trailer)
		}
	}
	call(respond("0", true, false), codes.OK, "")

	key = harness.NewKey()
	call(respond("12", false, true), codes.Unimplemented, "") // both errors free the key
	call(respond("13", false, false), codes.Internal, "")
	call(harness.Text(503, ""), codes.Unavailable, "")
	call(respond("12", false, true), codes.Unavailable, "outcome_unknown")
	call(respond("13", false, false), codes.Unavailable, "outcome_unknown")
	call(respond("9", true, false), codes.FailedPrecondition, "")
	call(respond("0", true, false), codes.FailedPrecondition, "") // a replay
	up.WantExecutions(t, 7)
	p.AwaitMetrics(t, map[string]float64{`missing_operation_ids_total{route="payments"}`: 0, `resends_total{route="payments"}`: 3})
}
