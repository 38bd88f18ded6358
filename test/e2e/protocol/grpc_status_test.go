package protocol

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

	"idemproxy/test/e2e/harness"
)

// callPay calls the Pay method with the given metadata pairs and checks the gRPC status and the
// proxy's error code.
func callPay(t *testing.T, conn *grpc.ClientConn, item string, want codes.Code, code string, pairs ...string) (trailer metadata.MD) {
	t.Helper()
	ctx := metadata.AppendToOutgoingContext(t.Context(), pairs...)
	err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String(item), new(wrapperspb.StringValue), grpc.Trailer(&trailer))
	if got := strings.Join(trailer.Get("idemproxy-code"), ","); status.Code(err) != want || got != code {
		t.Errorf("got %v with code %q, want %v with code %q", err, got, want, code)
	}
	return trailer
}

func (s *shopServer) wantPaid(t *testing.T, want int32) {
	t.Helper()
	if got := s.paid.Load(); got != want {
		t.Errorf("%d calls were executed, want %d", got, want)
	}
}

func TestGRPCUnauthenticatedReleasesTheKey(t *testing.T) {
	t.Parallel()
	service, l := &shopServer{}, harness.Listen(t)
	t.Cleanup(service.serve(l, grpc.InTapHandle(func(ctx context.Context, call *tap.Info) (context.Context, error) {
		if call.Header.Get("authorization")[0] == "expired" {
			return ctx, status.Error(codes.Unauthenticated, "token expired")
		}
		return ctx, nil
	})).Stop)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + l.Addr().String(), Routes: grpcRoutes})
	conn, key := dialGRPC(t, p), harness.NewKey()
	// The gRPC status can be lost if the proxy flushes the response headers too early. That happens
	// only occasionally, so repeat the call.
	for range 200 {
		callPay(t, conn, "tea", codes.Unauthenticated, "", "idempotency-key", key, "authorization", "expired")
	}
	for range 2 {
		callPay(t, conn, "tea", codes.OK, "", "idempotency-key", key, "authorization", "fresh")
	}
	service.wantPaid(t, 1)
}

func TestGRPCRejections(t *testing.T) {
	t.Parallel()
	service, addr := newShopServer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: grpcRoutes})
	conn, key := dialGRPC(t, p), harness.NewKey()
	callPay(t, conn, "tea", codes.InvalidArgument, "missing_key")
	callPay(t, conn, strings.Repeat("x", 2<<20), codes.ResourceExhausted, "request_too_large", "idempotency-key", key)
	callPay(t, conn, "tea", codes.OK, "", "idempotency-key", key)
	callPay(t, conn, "coffee", codes.InvalidArgument, "key_reuse", "idempotency-key", key)
	callPay(t, conn, "tea", codes.FailedPrecondition, "replay_scope", "idempotency-key", key, "authorization", "other")
	service.wantPaid(t, 1)
}

func TestGRPCRetryPolicyRetriesInProgress(t *testing.T) {
	t.Parallel()
	service, addr := newShopServer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: grpcRoutes})
	// This backoff is so short that the client would use up all of its attempts immediately if the
	// proxy sent no retry pushback.
	conn, err := grpc.NewClient("passthrough:///"+p.Addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "retryPolicy": {"maxAttempts": 5, "initialBackoff": "0.0001s",
			"maxBackoff": "0.0001s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	key, done := harness.NewKey(), make(chan metadata.MD, 2)
	for range 2 {
		go func() { done <- callPay(t, conn, "slow", codes.OK, "", "idempotency-key", key) }()
	}
	p.AwaitLog(t, `"code":"in_progress"`)
	close(service.release)
	harness.Receive(t, "the first call", done)
	harness.Receive(t, "the duplicate", done)
	service.wantPaid(t, 1)
}

func TestGRPCThroughChainedProxies(t *testing.T) {
	t.Parallel()
	up, inner := harness.StartWithUpstream(t, harness.MemoryStore(), harness.DropConnection(), grpcRoutes)
	outer := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + inner.Addr, Routes: grpcRoutes})
	conn, key := dialGRPC(t, outer), harness.NewKey()
	callPay(t, conn, "tea", codes.Unavailable, "upstream_failed", "idempotency-key", key)
	callPay(t, conn, "tea", codes.FailedPrecondition, "outcome_unknown", "idempotency-key", key)
	up.WantExecutions(t, 1)
}
