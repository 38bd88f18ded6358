package listener

import (
	"net"

	"golang.org/x/sys/unix"
)

// limitUnsent limits the unsent data that the kernel buffers for c. By default, Linux buffers
// megabytes and then blocks writes until a third of the buffer has drained, which makes a slow
// client look stalled.
func limitUnsent(c *net.TCPConn) {
	if socket, err := c.SyscallConn(); err == nil {
		_ = socket.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, 16<<10)
		})
	}
}

// hasUnread reports whether the socket may hold bytes that have not been read yet.
func hasUnread(conn *net.TCPConn) bool {
	n := 0
	raw, err := conn.SyscallConn()
	if err == nil {
		// fails only if conn is closed
		_ = raw.Control(func(fd uintptr) { n, err = unix.IoctlGetInt(int(fd), unix.SIOCINQ) })
	}
	return n != 0 || err != nil
}
