package upstream

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
)

// availableReader returns a non-blocking read function for c. The function returns
// os.ErrDeadlineExceeded if no data is available.
func availableReader(c net.Conn) (func([]byte) (int, error), error) {
	socket, err := c.(syscall.Conn).SyscallConn()
	if err != nil {
		return nil, err
	}
	var (
		buffer  []byte
		n       int
		readErr error
	)
	read := func(fd uintptr) bool {
		n, readErr = syscall.Read(int(fd), buffer)
		return true // never block
	}
	return func(p []byte) (int, error) {
		buffer = p
		if err := socket.Read(read); err != nil {
			return 0, err
		}
		switch {
		case errors.Is(readErr, syscall.EAGAIN):
			return 0, os.ErrDeadlineExceeded
		case readErr != nil:
			return 0, readErr
		case n == 0:
			return 0, io.EOF
		}
		return n, nil
	}, nil
}
