package testenv

import (
	"net"
	"os"
	"os/exec"
	"syscall"
)

// Socket returns a socket that listens on addr, for [ActivatedCommand]. The caller must close it.
func Socket(addr string) (*os.File, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	defer l.Close() // the file has its own descriptor
	return l.(*net.TCPListener).File()
}

// ActivatedCommand is like [Command]. If socket is not nil, the program inherits it as from
// systemd; see sd_listen_fds(3).
func ActivatedCommand(socket *os.File, program string, args ...string) *exec.Cmd {
	if socket == nil {
		return Command(program, args...)
	}
	// Only the new process knows its PID.
	cmd := Command("sh", append([]string{"-c", `LISTEN_PID=$$ LISTEN_FDS=1 exec "$0" "$@"`, program}, args...)...)
	cmd.ExtraFiles = []*os.File{socket}
	return cmd
}

// Listen listens on a TCP address, for a server that a test stops or restarts. On Linux, once the
// listener is closed, the port refuses connections and can be used again. [net.Listen] doesn't
// guarantee that, because a process that another goroutine is starting keeps the socket open until
// it calls exec.
func Listen(addr string) (net.Listener, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	return shutdownListener{l.(*net.TCPListener)}, nil
}

type shutdownListener struct{ *net.TCPListener }

// Close first calls shutdown(2), which on Linux stops a listening socket in every process that
// holds it. A blocked Accept may therefore return EINVAL instead of net.ErrClosed.
func (l shutdownListener) Close() error {
	if raw, err := l.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) })
	}
	return l.TCPListener.Close()
}
