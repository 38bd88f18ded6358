package listener

import (
	"fmt"
	"net"
	"os"
	"strconv"
)

// inheritedFD is the first descriptor that a service manager passes; see sd_listen_fds(3).
const inheritedFD = 3

// listenOrInherit binds addr, unless a service manager has passed a socket. That socket outlives
// the process, so clients wait in the kernel's accept queue during a restart.
//
// The socket must be bound to addr. Otherwise, the proxy could be reachable from more networks than
// its configuration says.
func listenOrInherit(addr string) (net.Listener, error) {
	if os.Getenv("LISTEN_PID") != strconv.Itoa(os.Getpid()) {
		return net.Listen("tcp", addr)
	}
	if n := os.Getenv("LISTEN_FDS"); n != "1" {
		return nil, fmt.Errorf("systemd passed %s sockets; idemproxy.socket must have exactly one ListenStream", n)
	}
	want, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(inheritedFD, "the socket from systemd")
	defer file.Close() // the listener has its own descriptor
	l, err := net.FileListener(file)
	if err != nil {
		return nil, err
	}
	if got, ok := l.Addr().(*net.TCPAddr); !ok || !sameAddr(got, want) {
		_ = l.Close()
		return nil, fmt.Errorf("systemd passed a socket for %v instead of %q; give ListenStream in idemproxy.socket the same address", l.Addr(), addr)
	}
	return l, nil
}

func sameAddr(a, b *net.TCPAddr) bool {
	isWildcard := func(ip net.IP) bool { return ip == nil || ip.IsUnspecified() }
	bothWildcards := isWildcard(a.IP) && isWildcard(b.IP)
	return a.Port == b.Port && (bothWildcards || a.IP.Equal(b.IP))
}
