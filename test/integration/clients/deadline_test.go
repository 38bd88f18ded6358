package clients

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A till is a gRPC service whose calls commit when finish is closed. Like a database transaction,
// a call rolls back if its context ends first.
type till struct {
	finish         chan struct{}
	calls, commits atomic.Int32
}

//nolint:revive // grpc.MethodHandler dictates the parameter order
func (s *till) pay(_ any, ctx context.Context, read func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	item := new(wrapperspb.StringValue)
	if err := read(item); err != nil {
		return nil, err
	}
	s.calls.Add(1)
	select {
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	case <-s.finish:
		s.commits.Add(1)
		return item, nil
	}
}

// start serves s until the test ends, and returns its URL.
func (s *till) start(t *testing.T) string {
	server, l := grpc.NewServer(), harness.Listen(t)
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "shop.Till", HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{{MethodName: "Pay", Handler: s.pay}},
	}, s)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return "h2c://" + l.Addr().String()
}

// A gRPC client's deadline ends only its attempt. The service keeps working, and a retry gets the
// result.
func TestGRPCDeadline(t *testing.T) {
	if !*all {
		t.Skip("requires -all")
	}
	s := &till{finish: make(chan struct{})}
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: s.start(t), Routes: "  - {name: all, path: /}"})
	c := &clientFixture{Proxy: p, shim: testenv.StartShim(t, p.Addr), command: "TIMEOUT_SECONDS=3 go run grpc.go"}
	if got := harness.Receive(t, "output of the first attempt", c.send(t, "a-key", "tea")); !slices.Equal(got, []string{"DeadlineExceeded"}) {
		t.Fatalf("the first attempt got %q, want DeadlineExceeded", got)
	}

	c.command = "TIMEOUT_SECONDS=60 go run grpc.go"
	retry := c.send(t, "a-key", "tea")
	harness.Eventually(t, "the retry to wait or end", func() bool {
		return len(retry) > 0 || c.Metric(t, `idemproxy_waiting{reason="duplicate",route="all"}`) > 0
	})
	close(s.finish)
	if got := harness.Receive(t, "output of the retry", retry); !slices.Equal(got, []string{"200 true"}) {
		t.Errorf("the retry got %q, want a replayed 200", got)
	}
	if calls, commits := s.calls.Load(), s.commits.Load(); calls != 1 || commits != 1 {
		t.Errorf("the service got %d calls and committed %d, want 1 and 1", calls, commits)
	}
}
