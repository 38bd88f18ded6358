package upstream

import (
	"context"
	"net"
	"strconv"
	"time"
)

// PointsTo reports whether connections to the upstream arrive at l, from which nobody accepts any yet.
// It tries that: an address of this machine may well be forwarded to another one.
func (u *Upstream) PointsTo(l *net.TCPListener) bool {
	own := l.Addr().(*net.TCPAddr)
	if _, port, _ := net.SplitHostPort(u.address); u.network != "tcp" || port != strconv.Itoa(own.Port) {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	c, err := (&net.Dialer{}).DialContext(ctx, u.network, u.address)
	if err != nil {
		return false
	}
	defer c.Close()
	from, to := c.LocalAddr().(*net.TCPAddr), c.RemoteAddr().(*net.TCPAddr)
	isLocal := from.IP.Equal(to.IP) || from.IP.IsLoopback() // 127.0.1.1 is reached from 127.0.0.1
	if !isLocal || !own.IP.IsUnspecified() && !own.IP.Equal(to.IP) {
		return false
	}
	_ = l.SetDeadline(time.Now().Add(time.Second))
	defer func() { _ = l.SetDeadline(time.Time{}) }()
	for {
		arrived, err := l.Accept()
		if err != nil {
			return false
		}
		_ = arrived.Close()
		if arrived.RemoteAddr().String() == from.String() {
			return true
		}
	}
}
