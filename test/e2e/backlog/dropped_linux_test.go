package backlog

import (
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// A lossyListener can drop SYN packets without root: Linux drops them while the accept queue is
// full.
type lossyListener struct {
	net.Listener
	stall    atomic.Pointer[harness.Gate]
	accepted atomic.Int64
}

func (l *lossyListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	l.accepted.Add(1)
	if g := l.stall.Swap(nil); g != nil {
		g.Wait()
	}
	return c, err
}

func (l *lossyListener) dropPackets(t *testing.T) (stop func()) {
	t.Helper()
	connect := func() {
		c, err := harness.Dial(l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	g := harness.NewGate(t)
	l.stall.Store(g)
	connect()
	g.AwaitArrival(t)
	connect() // stays in the queue
	l.resizeQueue(t, 0)
	return func() {
		l.resizeQueue(t, syscall.SOMAXCONN)
		g.Open()
	}
}

func (l *lossyListener) resizeQueue(t *testing.T, size int) {
	t.Helper()
	var listenErr error
	socket, err := l.Listener.(*net.TCPListener).SyscallConn()
	if err == nil {
		err = socket.Control(func(fd uintptr) { listenErr = syscall.Listen(int(fd), size) })
	}
	if err = errors.Join(err, listenErr); err != nil {
		t.Fatal(err)
	}
}

// connections returns at least the number of connections that have been established. Some may still
// be in the accept queue, so it first sends a request behind them.
func (l *lossyListener) connections(t *testing.T) int {
	t.Helper()
	if _, err := harness.RoundTrip(l.Addr().String(), harness.Request{Method: http.MethodGet, Target: "/health"}); err != nil {
		t.Fatal(err)
	}
	return int(l.accepted.Load())
}

// A machine reboots, and its gateway starts before its service. The keys that connect before the
// first probe has failed are lost. They are usually one or two, but a busy machine delays the
// probe, so the test counts them.
func TestGatewayErrorsAfterDroppedPackets(t *testing.T) {
	t.Parallel()
	const keys = 40
	l := &lossyListener{Listener: harness.Listen(t)}
	s := serveShop(t, l, l.Addr().String(), harness.Patient)
	stop := l.dropPackets(t)
	before := int(l.accepted.Load())
	// spreads the retransmissions, which follow whole seconds later
	payments := paySteadily(s.Proxy, keys, 107*time.Millisecond)
	s.AwaitInFlight(t, keys)
	s.failure.Store(http.StatusBadGateway)
	stop()
	s.AwaitLog(t, "upstream is down")
	connectedEarly := l.connections(t) - before
	s.repair(t, payments)
	s.wantLostAtMost(t, connectedEarly, payments)
}
