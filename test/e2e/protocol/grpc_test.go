package protocol

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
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

// A shopServer is a gRPC service. Pay is unary, and Count responds to each message of a
// bidirectional stream.
type shopServer struct {
	paid, counted atomic.Int32
	// a call with the argument "slow" signals on started, then blocks on release
	started, release chan struct{}
}

//nolint:revive // grpc.MethodHandler dictates the parameter order
func (s *shopServer) pay(_ any, ctx context.Context, read func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	in := new(wrapperspb.StringValue)
	if err := read(in); err != nil {
		return nil, err
	}
	n := s.paid.Add(1)
	_ = grpc.SetHeader(ctx, metadata.Pairs("x-head", "h"))
	_ = grpc.SetTrailer(ctx, metadata.Pairs("x-tail", strconv.Itoa(int(n)), "x-blob-bin", harness.AllBytes()))
	if in.Value == "slow" {
		s.started <- struct{}{}
		select {
		case <-s.release:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
	if in.Value == "too much" {
		return nil, status.Error(codes.FailedPrecondition, "the account is empty: 100% ✗")
	}
	return wrapperspb.String(in.Value + " " + strconv.Itoa(int(n))), nil
}

func (s *shopServer) count(_ any, stream grpc.ServerStream) error {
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

func newShopServer(t *testing.T) (s *shopServer, addr string) {
	t.Helper()
	l := harness.Listen(t)
	s = &shopServer{started: make(chan struct{}, 9), release: make(chan struct{})}
	t.Cleanup(s.serve(l).Stop)
	return s, l.Addr().String()
}

func (s *shopServer) serve(l net.Listener, options ...grpc.ServerOption) *grpc.Server {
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

// A unary call with a key is executed once and replayed with its trailers.
func TestGRPCUnaryCallIsReplayed(t *testing.T) {
	t.Parallel()
	shop, addr := newShopServer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: grpcRoutes})
	conn := dialGRPC(t, p)
	for n, item := range []string{"tea", "too much"} {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
		for i, mark := range []int{0, 1, 1} {
			var header, trailer metadata.MD
			out := new(wrapperspb.StringValue)
			err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String(item), out, grpc.Header(&header), grpc.Trailer(&trailer))
			if item == "tea" && (err != nil || out.Value != "tea 1") {
				t.Errorf("response %d: got %q, %v; want tea 1", i, out.Value, err)
			}
			if got := status.Convert(err); item != "tea" && (got.Code() != codes.FailedPrecondition || got.Message() != "the account is empty: 100% ✗") {
				t.Errorf("response %d: got %v, want the upstream's FailedPrecondition status", i, err)
			}
			// a trailers-only response carries its trailers in the header frame
			both := metadata.Join(header, trailer)
			if len(both.Get("x-head")) != 1 || both.Get("x-tail")[0] != strconv.Itoa(n+1) || both.Get("x-blob-bin")[0] != harness.AllBytes() || len(both.Get("x-idempotent-replay")) != mark {
				t.Errorf("%s, response %d: unexpected metadata: header %v, trailer %v", item, i, header, trailer)
			}
		}
		err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String("another"), new(wrapperspb.StringValue))
		if err == nil {
			t.Errorf("reusing the key of %q for a different call succeeded, want an error", item)
		}
	}
	if got := shop.paid.Load(); got != 2 {
		t.Errorf("%d calls were executed, want 2", got)
	}
}

// Neither a deadline nor a cancellation aborts the upstream call, so a retry gets the response.
func TestGRPCCancellationAndDeadline(t *testing.T) {
	t.Parallel()
	shop, addr := newShopServer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: `  - {name: pay, path: /shop.Till/Pay, in_flight: wait}`})
	conn := dialGRPC(t, p)
	call := func(ctx context.Context) (string, error) {
		out := new(wrapperspb.StringValue)
		err := conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String("slow"), out)
		return out.Value, err
	}

	timedOut := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	short, cancel := context.WithTimeout(timedOut, 6*time.Second)
	defer cancel()
	if _, err := call(short); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("got %v, want DeadlineExceeded", err)
	}
	<-shop.started

	canceled := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	cancelable, cancelCall := context.WithCancel(canceled)
	go func() {
		<-shop.started
		cancelCall()
	}()
	if _, err := call(cancelable); status.Code(err) != codes.Canceled {
		t.Errorf("got %v, want Canceled", err)
	}
	close(shop.release)
	for i, ctx := range []context.Context{timedOut, canceled} {
		if got, err := call(ctx); err != nil || got != "slow "+strconv.Itoa(i+1) {
			t.Errorf("retry %d: got %q and error %v, want the first call's response", i+1, got, err)
		}
	}
	if got := shop.paid.Load(); got != 2 {
		t.Errorf("%d calls were executed, want 2", got)
	}
}

// An operator resolves a call's key by supplying an error status, and the client's retry gets that
// status.
func TestGRPCCallResolvedWithError(t *testing.T) {
	t.Parallel()
	shop, addr := newShopServer(t)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + addr, Routes: grpcRoutes})
	conn := dialGRPC(t, p.Proxy)
	call := func(ctx context.Context) error {
		return conn.Invoke(ctx, "/shop.Till/Pay", wrapperspb.String("slow"), new(wrapperspb.StringValue))
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	cancelable, cancelCall := context.WithCancel(ctx)
	go func() {
		<-shop.started
		cancelCall()
	}()
	if err := call(cancelable); status.Code(err) != codes.Canceled {
		t.Fatalf("got %v, want Canceled", err)
	}
	harness.DecodeControl[harness.Object](t, p.Call(t, "POST", "/api/keys/resolve", fmt.Sprintf(`{"keys": [{"key_hash": %q}], "force": true,
		"response": {"status": 200, "header": {"Content-Type": ["application/grpc"], "Grpc-Status": ["6"], "Grpc-Message": ["paid"]}}}`, p.ListKeys(t, "")[0].Hash)), 200, "")
	if err := call(ctx); status.Code(err) != codes.AlreadyExists || status.Convert(err).Message() != "paid" {
		t.Errorf("retry: got %v, want AlreadyExists with the message paid", err)
	}
	close(shop.release)
	if n := shop.paid.Load(); n != 1 {
		t.Errorf("got %d executions, want 1", n)
	}
}

// Bidirectional streams are forwarded message by message, without buffering.
func TestGRPCStreaming(t *testing.T) {
	t.Parallel()
	shop, addr := newShopServer(t)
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
				t.Fatalf("message %d: got %q, %v; want its echo", i, out.Value, err)
			}
		}
		_ = stream.CloseSend()
		if err := stream.RecvMsg(new(wrapperspb.StringValue)); !errors.Is(err, io.EOF) || stream.Trailer().Get("x-tail")[0] != "end" {
			t.Errorf("end of stream: got %v and trailer %v, want EOF and x-tail: end", err, stream.Trailer())
		}
	}
	if got := shop.counted.Load(); got != 40 {
		t.Errorf("%d messages arrived, want 40", got)
	}
}

// No call fails while the upstream recycles its connections with GOAWAY and is restarted
// repeatedly.
func TestGRPCSurvivesConnectionRecycling(t *testing.T) {
	l, s := harness.Listen(t).(*net.TCPListener), new(shopServer)
	defer l.Close()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "h2c://" + l.Addr().String(), Routes: grpcRoutes})
	next := func() *grpc.Server {
		// Duplicate the listening socket so that the new server can accept connections before the
		// old one stops.
		socket, err := l.File()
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
	const calls = 300 // number of calls per client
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
