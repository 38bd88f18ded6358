package listener

import (
	"net"

	"golang.org/x/sys/unix"
)

// limitUnsent lets the kernel hold little that the client has no room for yet. Otherwise it takes
// megabytes, and then nothing until a third of them is sent: a slow client seems to take nothing.
func limitUnsent(c *net.TCPConn) {
	if socket, err := c.SyscallConn(); err == nil {
		_ = socket.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, 16<<10)
		})
	}
}
