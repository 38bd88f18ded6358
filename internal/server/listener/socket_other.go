//go:build !linux

package listener

import "net"

// limitUnsent is a no-op, because other systems have smaller send buffers than Linux.
func limitUnsent(*net.TCPConn) {}

// hasUnread assumes that the socket holds unread bytes, so that a shutdown waits for them.
func hasUnread(*net.TCPConn) bool { return true }
