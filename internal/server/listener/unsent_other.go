//go:build !linux

package listener

import "net"

// limitUnsent is a no-op, because other systems have smaller send buffers than Linux.
func limitUnsent(*net.TCPConn) {}
