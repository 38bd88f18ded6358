package protocol

import (
	"context"
	"net/http"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"idemproxy/test/e2e/harness"
)

// Canceled calls don't use up the handlers of a gRPC client's one connection, and are recorded with
// their trailers.
func TestGRPCCanceledCallsAreRecorded(t *testing.T) {
	t.Parallel()
	g, l, protocols := harness.NewGate(t), harness.Listen(t), new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	up := harness.ServeUpstream(t, l, protocols, harness.Gated(g, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "application/grpc")
		_, _ = w.Write(r.Body)
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	}))
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: "h2c://" + l.Addr().String(), Upstream: "response_timeout: 1h",
		Routes: "  - {name: payments, path: /shop.Till/Pay}",
	})
	conn, keys := dialGRPC(t, p), make([]string, 260)
	for i := range keys {
		keys[i] = harness.NewKey()
		ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", keys[i]))
		go conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String("tea"), new(wrapperspb.StringValue))
		g.AwaitArrival(t)
		cancel()
	}
	g.Open()
	p.AwaitInFlight(t, 0)
	for _, key := range keys {
		callPay(t, conn, "tea", codes.OK, "", "idempotency-key", key)
	}
	up.WantExecutions(t, len(keys))
}
