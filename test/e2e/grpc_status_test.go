package e2e

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// callPay calls Till.Pay with the given metadata pairs, and checks the status and the proxy's error code.
func callPay(t *testing.T, conn *grpc.ClientConn, item string, want codes.Code, code string, pairs ...string) (trailer metadata.MD) {
	t.Helper()
	ctx := metadata.AppendToOutgoingContext(t.Context(), pairs...)
	err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String(item), new(wrapperspb.StringValue), grpc.Trailer(&trailer))
	if got := strings.Join(trailer.Get("idemproxy-code"), ","); status.Code(err) != want || got != code {
		t.Errorf("got %v with code %q, want %v with code %q", err, got, want, code)
	}
	return trailer
}

func (s *till) wantPaid(t *testing.T, want int32) {
	t.Helper()
	if got := s.paid.Load(); got != want {
		t.Errorf("%d calls were executed, want %d", got, want)
	}
}

func TestGRPCUnauthenticatedReleasesTheKey(t *testing.T) {
	t.Parallel()
	service, l := &till{}, listen(t)
	t.Cleanup(service.serve(l, grpc.InTapHandle(func(ctx context.Context, call *tap.Info) (context.Context, error) {
		if call.Header.Get("authorization")[0] == "expired" {
			return ctx, status.Error(codes.Unauthenticated, "token expired")
		}
		return ctx, nil
	})).Stop)
	p := start(t, setup{store: memory(), upstream: "h2c://" + l.Addr().String(), routes: grpcRoutes})
	conn, key := p.grpc(t), newKey()
	for range 200 { // an early flush, which loses the status, is a race
		callPay(t, conn, "tea", codes.Unauthenticated, "", "idempotency-key", key, "authorization", "expired")
	}
	for range 2 {
		callPay(t, conn, "tea", codes.OK, "", "idempotency-key", key, "authorization", "fresh")
	}
	service.wantPaid(t, 1)
}

func TestGRPCRejections(t *testing.T) {
	t.Parallel()
	service, addr := newTill(t)
	p := start(t, setup{store: memory(), upstream: "h2c://" + addr, routes: grpcRoutes})
	conn, key := p.grpc(t), newKey()
	callPay(t, conn, "tea", codes.InvalidArgument, "missing_key")
	callPay(t, conn, strings.Repeat("x", 2<<20), codes.ResourceExhausted, "request_too_large", "idempotency-key", key)
	callPay(t, conn, "tea", codes.OK, "", "idempotency-key", key)
	callPay(t, conn, "coffee", codes.InvalidArgument, "key_reuse", "idempotency-key", key)
	callPay(t, conn, "tea", codes.FailedPrecondition, "replay_scope", "idempotency-key", key, "authorization", "other")
	service.wantPaid(t, 1)
}

func TestGRPCRetryPolicyGetsThroughInProgress(t *testing.T) {
	t.Parallel()
	service, addr := newTill(t)
	p := start(t, setup{store: memory(), upstream: "h2c://" + addr, routes: grpcRoutes})
	// Without pushback, this backoff would use up all attempts immediately.
	conn, err := grpc.NewClient("passthrough:///"+p.addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "retryPolicy": {"maxAttempts": 5, "initialBackoff": "0.0001s",
			"maxBackoff": "0.0001s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	key, done := newKey(), make(chan metadata.MD, 2)
	for range 2 {
		go func() { done <- callPay(t, conn, "slow", codes.OK, "", "idempotency-key", key) }()
	}
	p.logged(t, `"code":"in_progress"`)
	close(service.goOn)
	receive(t, "the first call", done)
	receive(t, "the duplicate", done)
	service.wantPaid(t, 1)
}

func TestGRPCThroughChainedProxies(t *testing.T) {
	t.Parallel()
	up, inner := startBoth(t, memory(), dropped(), grpcRoutes)
	outer := start(t, setup{store: memory(), upstream: "h2c://" + inner.addr, routes: grpcRoutes})
	conn, key := outer.grpc(t), newKey()
	callPay(t, conn, "tea", codes.Unavailable, "upstream_failed", "idempotency-key", key)
	callPay(t, conn, "tea", codes.FailedPrecondition, "outcome_unknown", "idempotency-key", key)
	up.saw(t, 1)
}
