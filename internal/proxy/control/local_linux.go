package control

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
)

// localPrefix is the name prefix of the local sockets. They are abstract Unix sockets, which need
// no file and disappear with their process.
const localPrefix = "@idemproxy/"

// localName derives the local socket's name from the main listener's address. The name is unique
// because addresses and abstract socket names have the same scope: the network namespace, which is
// shared by all containers in a pod.
func localName(listen string) string {
	host, port, _ := net.SplitHostPort(listen)
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		host = ""
	}
	return localPrefix + net.JoinHostPort(host, port)
}

// listenLocal listens for commands such as `idemproxy drain`.
func listenLocal(requests net.Addr) (net.Listener, error) {
	l, err := net.Listen("unix", localName(requests.String()))
	if err != nil {
		return nil, err
	}
	return localListener{l}, nil
}

// A localListener accepts connections only from root and from this process's user. The check is
// needed because abstract sockets have no file permissions.
type localListener struct{ net.Listener }

// Accept implements net.Listener.
func (l localListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if user, err := peerUID(c.(*net.UnixConn)); err == nil && (user == 0 || user == os.Geteuid()) {
			return c, nil
		}
		c.Close()
	}
}

// peerUID returns the user ID of the process at the other end of c.
func peerUID(c *net.UnixConn) (int, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	var peer *syscall.Ucred
	if controlErr := raw.Control(func(fd uintptr) {
		peer, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	}); controlErr != nil || err != nil {
		return 0, errors.Join(controlErr, err)
	}
	return int(peer.Uid), nil
}

// LocalClient returns an HTTP client for the local socket of an instance in this network namespace.
// The listen argument selects the instance by its server.listen address. If the argument is empty,
// exactly one instance must be running.
func LocalClient(listen string) (*http.Client, error) {
	sockets, err := os.ReadFile("/proc/net/unix")
	if err != nil {
		return nil, fmt.Errorf("find the proxy's socket: %w", err)
	}
	var all, matches []string
	for line := range strings.Lines(string(sockets)) {
		const listening = "00010000"
		// The columns of /proc/net/unix are address, references, protocol, flags, type, state,
		// inode, and name.
		fields := strings.Fields(line)
		if len(fields) != 8 || fields[3] != listening || !strings.HasPrefix(fields[7], localPrefix) {
			continue
		}
		name := fields[7]
		all = append(all, strings.TrimPrefix(name, localPrefix))
		if listen == "" || name == localName(listen) {
			matches = append(matches, name)
		}
	}
	switch {
	case len(all) == 0:
		return nil, errors.New("no running idemproxy found; run this command in the proxy's container or network namespace")
	case len(matches) != 1:
		return nil, fmt.Errorf("select an instance with --listen; running instances: %s", strings.Join(all, ", "))
	}
	return &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", matches[0])
	}}}, nil
}
