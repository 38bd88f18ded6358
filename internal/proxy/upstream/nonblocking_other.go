//go:build !(linux || darwin || freebsd || netbsd || openbsd)

package upstream

import (
	"net"
	"os"
)

// availableReader returns a function that always reports that no data is available, because
// non-blocking reads are not implemented on this platform. The pool therefore cannot detect that
// the upstream has closed an idle connection, and a request written to such a connection has an
// unknown outcome.
func availableReader(net.Conn) (func([]byte) (int, error), error) {
	return func([]byte) (int, error) { return 0, os.ErrDeadlineExceeded }, nil
}
