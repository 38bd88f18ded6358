package control

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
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

// matchingNames returns the socket names that match the address listen, or all names if listen is
// empty. A loopback address without an exact match selects the instance on all addresses.
func matchingNames(names []string, listen string) []string {
	if listen == "" {
		return names
	}
	addr, err := net.ResolveTCPAddr("tcp", listen) // a socket is never named after a host name
	if err != nil {
		return nil
	}
	name := localName(addr.String())
	if !slices.Contains(names, name) && addr.IP.IsLoopback() {
		name = localName(":" + strconv.Itoa(addr.Port))
	}
	if !slices.Contains(names, name) {
		return nil
	}
	return []string{name}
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
		if peer, err := peerOf(c); err == nil && peer.isTrusted() {
			return localConn{c, peer}, nil
		}
		c.Close()
	}
}

type localConn struct {
	net.Conn
	peer localPeer
}

// LocalAddr implements net.Conn.
func (c localConn) LocalAddr() net.Addr { return c.peer }

func (p localPeer) isTrusted() bool { return p.uid == 0 || p.uid == os.Geteuid() }

// peerOf identifies the process at the other end of the Unix socket c.
func peerOf(c net.Conn) (localPeer, error) {
	raw, err := c.(*net.UnixConn).SyscallConn()
	if err != nil {
		return localPeer{}, err
	}
	var peer *syscall.Ucred
	if controlErr := raw.Control(func(fd uintptr) {
		peer, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	}); controlErr != nil || err != nil {
		return localPeer{}, errors.Join(controlErr, err)
	}
	return localPeer{c.LocalAddr(), int(peer.Uid), int(peer.Pid)}, nil
}

// LocalClient returns an HTTP client for the local socket of an instance in this network namespace.
// The listen argument selects the instance by its server.listen address. If the argument is empty,
// exactly one instance must be running.
func LocalClient(listen string) (*http.Client, error) {
	sockets, err := os.ReadFile("/proc/net/unix")
	if err != nil {
		return nil, fmt.Errorf("find the proxy's socket: %w", err)
	}

	var all []string
	for line := range strings.Lines(string(sockets)) {
		const listening = "00010000"
		// The columns of /proc/net/unix are address, references, protocol, flags, type, state,
		// inode, and name.
		fields := strings.Fields(line)
		if len(fields) != 8 || fields[3] != listening || !strings.HasPrefix(fields[7], localPrefix) {
			continue
		}
		name := fields[7]
		if strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r > '~' }) {
			continue // not an address, and unsafe to print
		}
		all = append(all, name)
	}

	matches := matchingNames(all, listen)
	switch {
	case len(all) == 0:
		return nil, errors.New("no running idemproxy found; run this command in the proxy's container or network namespace")
	case len(matches) != 1:
		running := strings.ReplaceAll(strings.Join(all, ", "), localPrefix, "")
		return nil, fmt.Errorf("select an instance with --instance; running instances: %s", running)
	}
	return &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context,
		_, _ string,
	) (net.Conn, error) {
		return dialLocal(ctx, matches[0])
	}}}, nil
}

// dialLocal connects to a local socket and verifies its owner, because any user can bind any
// abstract name. Another user's socket is accepted only if that user also owns the TCP listener
// that the socket is named after.
func dialLocal(ctx context.Context, name string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "unix", name)
	if err != nil {
		return nil, err
	}
	peer, err := peerOf(c)
	if err == nil && !peer.isTrusted() && !ownsListener(peer.uid, name) {
		err = fmt.Errorf("socket %q belongs to uid %d, which does not listen on that address; the process may be impersonating idemproxy", name, peer.uid)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// ownsListener reports whether uid owns the TCP listener from which the socket's name is derived.
func ownsListener(uid int, name string) bool {
	tcp4, _ := os.ReadFile("/proc/net/tcp")
	tcp6, _ := os.ReadFile("/proc/net/tcp6") // missing if IPv6 is disabled
	for line := range strings.Lines(string(tcp4) + string(tcp6)) {
		const listening = "0A"
		// The columns are slot, local address, remote address, state, queues, timer, retransmits,
		// and user ID.
		fields := strings.Fields(line)
		if len(fields) < 8 || fields[3] != listening || fields[7] != strconv.Itoa(uid) {
			continue
		}
		host, portHex, _ := strings.Cut(fields[1], ":")
		port, _ := strconv.ParseUint(portHex, 16, 16)
		ip, _ := hex.DecodeString(host)
		for word := range slices.Chunk(ip, 4) { // the kernel prints 32-bit words in host byte order
			binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
		}
		if localName((&net.TCPAddr{IP: ip, Port: int(port)}).String()) == name {
			return true
		}
	}
	return false
}
