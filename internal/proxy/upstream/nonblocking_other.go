//go:build !(linux || darwin || freebsd || netbsd || openbsd)

package upstream

import (
	"net"
	"os"
)

// availableReader always reports that no data is available, because this platform has no
// non-blocking read. A request written to a connection that the upstream has closed therefore has
// an unknown outcome.
func availableReader(net.Conn) (func([]byte) (int, error), error) {
	return func([]byte) (int, error) { return 0, os.ErrDeadlineExceeded }, nil
}
