package protocol

import (
	"context"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"idemproxy/test/e2e/harness"
)

func TestGRPCRetryReattachesAfterCancel(t *testing.T) {
	t.Parallel()
	shop, addr := newShopServer(t)
	// With this lease, the only renewal is the mark of the disconnect.
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: `  - {name: pay, path: /shop.Till/Pay, lease: 1h}`})
	conn := dialGRPC(t, p)
	key := harness.NewKey()
	keyed := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", key)
	first, cancel := context.WithCancel(keyed)
	defer cancel()
	go conn.Invoke(first, "/shop.Till/Pay", wrapperspb.String("slow"), new(wrapperspb.StringValue))
	harness.Receive(t, "the first call", shop.started)
	callPay(t, conn, "slow", codes.Unavailable, "in_progress", "idempotency-key", key)

	cancel()
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1)
	var reply wrapperspb.StringValue
	var trailer metadata.MD
	retried := make(chan error, 1)
	go func() {
		retried <- conn.Invoke(keyed, "/shop.Till/Pay", wrapperspb.String("slow"), &reply, grpc.Trailer(&trailer))
	}()
	p.AwaitMetricAtLeast(t, `waiting{reason="duplicate",route="pay"}`, 1)
	close(shop.release)
	if err := harness.Receive(t, "the retry", retried); err != nil || reply.Value != "slow 1" || !slices.Equal(trailer.Get("x-tail"), []string{"1"}) {
		t.Errorf("got %q, trailers %v and error %v, want the result of the first call", reply.Value, trailer, err)
	}
	shop.wantPaid(t, 1)
}
