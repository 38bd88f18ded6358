package testenv

import (
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// maxReservations limits the number of file descriptors that FreePort keeps open.
const maxReservations = 500

var ports = struct {
	sync.Mutex
	used         map[int]bool
	reservations []net.PacketConn // oldest first
}{used: map[int]bool{}}

// FreePort returns an unused TCP port on 127.0.0.1 and never returns the same port twice. The port
// is below the ephemeral range, so no outgoing connection can take it while a server is starting or
// restarting. FreePort is safe for concurrent use and panics if it finds no port.
func FreePort() int {
	ports.Lock()
	defer ports.Unlock()
	for range 10_000 {
		port := 15_000 + rand.IntN(17_000)
		if !ports.used[port] && reserve(port) {
			ports.used[port] = true
			return port
		}
	}
	panic("testenv: no free port")
}

// FreeAddr returns a loopback address, as host:port, with a port from FreePort.
func FreeAddr() string { return loopback(FreePort()) }

// Port returns the port of an IP:port address. It panics if addr is malformed.
func Port(addr string) int { return int(netip.MustParseAddrPort(addr).Port()) }

// reserve reports whether a TCP port is free. If it is, reserve binds the UDP port with the same
// number so that FreePort in other test processes won't choose that port.
func reserve(port int) bool {
	udp, err := net.ListenPacket("udp", loopback(port))
	if err != nil {
		return false
	}
	// Don't probe by listening. A process that another goroutine starts at that moment would
	// inherit the socket until it calls exec, and the caller would find the port in use.
	if err := Dial(loopback(port)); !errors.Is(err, syscall.ECONNREFUSED) {
		_ = udp.Close()
		return false
	}
	ports.reservations = append(ports.reservations, udp)
	if len(ports.reservations) > maxReservations {
		_ = ports.reservations[0].Close()
		ports.reservations = ports.reservations[1:]
	}
	return true
}

func loopback(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// Dial returns nil if addr accepts TCP connections.
func Dial(addr string) error {
	conn, err := net.DialTimeout("tcp", addr, time.Second)
	if err != nil {
		return err
	}
	return conn.Close()
}
