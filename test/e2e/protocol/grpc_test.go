package protocol

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"idemproxy/test/e2e/harness"
)

// A till is a gRPC service: Pay is unary, Count responds to each message of a stream.
type till struct {
	paid, counted atomic.Int32
	began, goOn   chan struct{} // for the call "slow"
}

//nolint:revive // the order of grpc.MethodHandler
func (s *till) pay(_ any, ctx context.Context, read func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	in := new(wrapperspb.StringValue)
	if err := read(in); err != nil {
		return nil, err
	}
	n := s.paid.Add(1)
	_ = grpc.SetHeader(ctx, metadata.Pairs("x-head", "h"))
	_ = grpc.SetTrailer(ctx, metadata.Pairs("x-tail", strconv.Itoa(int(n)), "x-blob-bin", harness.AllBytes()))
	if in.Value == "slow" {
		s.began <- struct{}{}
		select {
		case <-s.goOn:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
	if in.Value == "too much" {
		return nil, status.Error(codes.FailedPrecondition, "the account is empty: 100% ✗")
	}
	return wrapperspb.String(in.Value + " " + strconv.Itoa(int(n))), nil
}

func (s *till) count(_ any, stream grpc.ServerStream) error {
	for {
		in := new(wrapperspb.StringValue)
		err := stream.RecvMsg(in)
		if errors.Is(err, io.EOF) {
			stream.SetTrailer(metadata.Pairs("x-tail", "end"))
			return nil
		}
		if err != nil {
			return err
		}
		s.counted.Add(1)
		if err := stream.SendMsg(wrapperspb.String("seen " + in.Value)); err != nil {
			return err
		}
	}
}

func newTill(t *testing.T) (s *till, addr string) {
	t.Helper()
	l := harness.Listen(t)
	s = &till{began: make(chan struct{}, 9), goOn: make(chan struct{})}
	t.Cleanup(s.serve(l).Stop)
	return s, l.Addr().String()
}

func (s *till) serve(l net.Listener, options ...grpc.ServerOption) *grpc.Server {
	server := grpc.NewServer(options...)
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: "shop.Till", HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{{MethodName: "Pay", Handler: s.pay}, {MethodName: "Look", Handler: s.pay}},
		Streams: []grpc.StreamDesc{{StreamName: "Count", Handler: s.count, ServerStreams: true, ClientStreams: true}},
	}, s)
	go server.Serve(l)
	return server
}

const grpcRoutes = `  - {name: pay, path: /shop.Till/Pay}`

func dialGRPC(t *testing.T, p *harness.Proxy) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+p.Addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// A unary call with a key is executed once, and replayed with its trailers.
func TestFaithfulUnaryGRPC(t *testing.T) {
	t.Parallel()
	till, addr := newTill(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: grpcRoutes})
	conn := dialGRPC(t, p)
	for n, what := range []string{"tea", "too much"} {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
		for i, mark := range []int{0, 1, 1} {
			var head, tail metadata.MD
			out := new(wrapperspb.StringValue)
			err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String(what), out, grpc.Header(&head), grpc.Trailer(&tail))
			if what == "tea" && (err != nil || out.Value != "tea 1") {
				t.Errorf("response %d: %q, %v", i, out.Value, err)
			}
			if got := status.Convert(err); what != "tea" && (got.Code() != codes.FailedPrecondition || got.Message() != "the account is empty: 100% ✗") {
				t.Errorf("response %d: %v", i, err)
			}
			both := metadata.Join(head, tail) // a response that is nothing but trailers has them in its head
			if len(both.Get("x-head")) != 1 || both.Get("x-tail")[0] != strconv.Itoa(n+1) || both.Get("x-blob-bin")[0] != harness.AllBytes() || len(both.Get("x-idempotent-replay")) != mark {
				t.Errorf("%s, response %d: head %v, trailers %v", what, i, head, tail)
			}
		}
		err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String("another"), new(wrapperspb.StringValue))
		if err == nil {
			t.Errorf("another call with the key of %q gets a response", what)
		}
	}
	if got := till.paid.Load(); got != 2 {
		t.Errorf("%d calls were executed, want 2", got)
	}
}

// A client that gives up by cancelling ends its waiting, not the call: its retry finds the
// response. A deadline ends the call too, for the service hears of it: it is not executed again,
// and what a retry gets is that it is over, or that nobody knows. (docs/cookbook.md tells it.)
func TestFaithfulGRPCGivingUp(t *testing.T) {
	t.Parallel()
	till, addr := newTill(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: `  - {name: pay, path: /shop.Till/Pay, in_flight: wait}`})
	conn := dialGRPC(t, p)
	call := func(ctx context.Context) (string, error) {
		out := new(wrapperspb.StringValue)
		err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String("slow"), out)
		return out.Value, err
	}

	late := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	short, cancel := context.WithTimeout(late, 6*time.Second)
	defer cancel()
	if _, err := call(short); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("with a deadline: %v", err)
	}
	<-till.began
	if _, err := call(late); status.Code(err) != codes.DeadlineExceeded && !strings.Contains(status.Convert(err).Message(), "outcome_unknown") {
		t.Errorf("after a deadline: %v", err)
	}

	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	patient, giveUp := context.WithCancel(ctx)
	go func() {
		<-till.began
		giveUp()
	}()
	if _, err := call(patient); status.Code(err) != codes.Canceled {
		t.Errorf("cancelled: %v", err)
	}
	close(till.goOn)
	if got, err := call(ctx); err != nil || got != "slow 2" || till.paid.Load() != 2 {
		t.Errorf("after cancelling: %q, %v, %d calls executed", got, err, till.paid.Load())
	}
}

// An operator settles a call with an error, and the client's next call ends with it.
func TestFaithfulGRPCResolved(t *testing.T) {
	t.Parallel()
	till, addr := newTill(t)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: grpcRoutes})
	conn := dialGRPC(t, p.Proxy)
	call := func(ctx context.Context) error {
		return conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String("slow"), new(wrapperspb.StringValue))
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	patient, giveUp := context.WithCancel(ctx)
	go func() {
		<-till.began
		giveUp()
	}()
	if err := call(patient); status.Code(err) != codes.Canceled {
		t.Fatalf("cancelled: %v", err)
	}
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/api/keys/resolve", fmt.Sprintf(`{"keys": [{"key_hash": %q}], "force": true,
		"response": {"status": 200, "header": {"Content-Type": ["application/grpc"], "Grpc-Status": ["6"], "Grpc-Message": ["paid"]}}}`, p.ListKeys(t, "")[0].Hash)), 200, "")
	if err := call(ctx); status.Code(err) != codes.AlreadyExists || status.Convert(err).Message() != "paid" {
		t.Errorf("the retry: %v", err)
	}
	close(till.goOn)
	if n := till.paid.Load(); n != 1 {
		t.Errorf("executed %d times", n)
	}
}

// Streams pass in both directions, message by message.
func TestFaithfulStreamingGRPC(t *testing.T) {
	t.Parallel()
	till, addr := newTill(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: grpcRoutes})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	ctx, cancel := context.WithTimeout(ctx, harness.Timeout)
	defer cancel()
	for range 2 {
		stream, err := dialGRPC(t, p).NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/shop.Till/Count")
		if err != nil {
			t.Fatal(err)
		}
		for i := range 20 {
			out := new(wrapperspb.StringValue)
			if err := stream.SendMsg(wrapperspb.String(strconv.Itoa(i))); err != nil {
				t.Fatal(err)
			}
			if err := stream.RecvMsg(out); err != nil || out.Value != "seen "+strconv.Itoa(i) {
				t.Fatalf("message %d: %q, %v", i, out.Value, err)
			}
		}
		_ = stream.CloseSend()
		if err := stream.RecvMsg(new(wrapperspb.StringValue)); !errors.Is(err, io.EOF) || stream.Trailer().Get("x-tail")[0] != "end" {
			t.Errorf("the end: %v, trailers %v", err, stream.Trailer())
		}
	}
	if got := till.counted.Load(); got != 40 {
		t.Errorf("%d messages arrived, want 40", got)
	}
}

// A service that renews its connections, and is replaced by a new one again and again, loses no call.
func TestFaithfulGRPCOverRenewedConnections(t *testing.T) {
	l, s := harness.Listen(t).(*net.TCPListener), new(till)
	defer l.Close()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + l.Addr().String(), Routes: grpcRoutes})
	next := func() *grpc.Server {
		socket, err := l.File() // a new service takes connections before the old one stops
		if err != nil {
			t.Fatal(err)
		}
		defer socket.Close()
		again, err := net.FileListener(socket)
		if err != nil {
			t.Fatal(err)
		}
		return s.serve(again, grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: 100 * time.Millisecond, MaxConnectionAgeGrace: harness.Timeout}))
	}
	const calls = 300 // of each client
	var clients sync.WaitGroup
	for range 8 {
		conn := dialGRPC(t, p)
		clients.Go(func() {
			for i := range calls {
				ctx, method := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey()), "/shop.Till/Pay"
				if i%2 == 0 {
					method = "/shop.Till/Look"
				}
				if err := conn.Invoke(ctx, method, wrapperspb.String("tea"), new(wrapperspb.StringValue)); err != nil {
					t.Errorf("%s: %v", method, err)
				}
			}
		})
	}
	done := make(chan struct{})
	go func() {
		clients.Wait()
		close(done)
	}()
	for server := next(); ; {
		select {
		case <-done:
			server.Stop()
			if got := s.paid.Load(); got != 8*calls {
				t.Errorf("%d calls were executed, want %d", got, 8*calls)
			}
			return
		case <-time.After(50 * time.Millisecond):
			old := server
			server = next()
			old.GracefulStop()
		}
	}
}
