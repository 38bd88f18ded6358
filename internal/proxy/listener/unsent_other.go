//go:build !linux

package listener

import "net"

// limitUnsent does nothing: other systems hold less.
func limitUnsent(*net.TCPConn) {}
