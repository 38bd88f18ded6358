package outage

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A grpcService is a gRPC server that accepts only HTTP/2 over TLS, and its proxy.
type grpcService struct {
	*harness.Proxy
	client     *grpc.ClientConn
	creds      credentials.TransportCredentials
	addr       string
	server     *grpc.Server
	executions atomic.Int64
	stuck      *harness.Gate // blocks the method Hang
}

// startGRPC starts a grpcService that has served one call.
func startGRPC(t *testing.T) *grpcService {
	t.Helper()
	ca := harness.NewCA(t)
	creds, err := credentials.NewServerTLSFromFile(ca.Issue("service", "service"))
	if err != nil {
		t.Fatal(err)
	}
	s := &grpcService{creds: creds, addr: testenv.FreeAddr(), stuck: harness.NewGate(t)}
	s.serve(t)
	s.Proxy = harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: "https://" + s.addr, Routes: `  - {name: payments, path: /shop.Till/}`,
		OutageTimeout: patient, Upstream: fmt.Sprintf("%s, tls: {ca_file: %q}", healthPath, ca.File),
	})
	s.client, err = grpc.NewClient("passthrough:///"+s.Addr, grpc.WithAuthority("service.example"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.client.Close() })
	s.wantSuccess(t, s.call(t, "Pay"))
	return s
}

func (s *grpcService) serve(t *testing.T) {
	t.Helper()
	l, err := testenv.Listen(s.addr)
	if err != nil {
		t.Fatal(err)
	}
	s.server = grpc.NewServer(grpc.Creds(s.creds), grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		s.executions.Add(1)
		if method, _ := grpc.MethodFromServerStream(stream); method == "/shop.Till/Hang" {
			s.stuck.Wait()
		}
		return stream.SendMsg(new(emptypb.Empty))
	}))
	go s.server.Serve(l)
	t.Cleanup(s.server.Stop)
}

// call starts a call with a new key.
func (s *grpcService) call(t *testing.T, method string) <-chan error {
	result := make(chan error, 1)
	ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", harness.NewKey())
	go func() {
		result <- s.client.Invoke(ctx, "/shop.Till/"+method, new(emptypb.Empty), new(emptypb.Empty))
	}()
	return result
}

func (*grpcService) wantSuccess(t *testing.T, call <-chan error) {
	t.Helper()
	if err := harness.Receive(t, "the call's result", call); err != nil {
		t.Fatal(err)
	}
}

func TestProbePassesAgainstGRPCOverTLS(t *testing.T) {
	t.Parallel()
	s := startGRPC(t)
	s.AwaitHealthPath(t)
	lost := s.call(t, "Hang")
	s.stuck.AwaitArrival(t)
	s.server.Stop()
	if harness.Receive(t, "the call's result", lost) == nil {
		t.Fatal("the call succeeded although the server has stopped")
	}
	s.AwaitLog(t, "upstream is down")
	waiting := s.call(t, "Pay")
	s.AwaitWaitingFor(t, "upstream", 1)
	s.serve(t)
	s.wantSuccess(t, waiting)
	if got := s.executions.Load(); got != 3 {
		t.Errorf("got %d executions, want 3", got)
	}
}

func TestHTTP1RequestDoesNotStopGRPCService(t *testing.T) {
	t.Parallel()
	s := startGRPC(t)
	s.Send(t, harness.Request{Target: "/shop.Till/Pay", Key: harness.NewKey()}).WantRejected(t, 502, "upstream_failed")
	for range 10 {
		s.wantSuccess(t, s.call(t, "Pay"))
	}
	if strings.Contains(s.Log.String(), "upstream is down") {
		t.Error("the probe has failed")
	}
}
