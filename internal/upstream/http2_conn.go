package upstream

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"net/http"
	"time"

	h2 "golang.org/x/net/http2"

	"idemproxy/internal/task"
)

// maxFrameSize is the size of the largest frame in either direction. It is the protocol's default
// and minimum. Each upload holds a buffer as large as the server's frame size, up to 512 KiB with
// Go or nginx, and net/http has no setting for that. Sending smaller frames is always allowed.
const maxFrameSize = 16 << 10

// An http2Conn is an HTTP/2 connection that serves one request at a time.
type http2Conn struct {
	*http.ClientConn
	socket   net.Conn    // below the TLS layer
	window   *windowConn // above the TLS layer
	opened   time.Time
	retireAt time.Time // from then on, the connection is not reused
	reused   bool
}

func (c *http2Conn) abort() {
	abort(c.socket)
	_ = c.Close()
}

// connect opens a connection within the connect timeout and reserves a stream on it. It retries
// until the server's HTTP/2 preface arrives. A successful TCP connect is not enough: a server that
// is shutting down also accepts connections, as does the port forwarder of a stopped container.
func (h *http2) connect(ctx context.Context) (c *http2Conn, err error) {
	ctx, cancel := h.upstream.withConnectTimeout(ctx)
	defer cancel()
	err = redial(ctx, func() (retry bool, err error) {
		c, retry, err = h.connectOnce(ctx)
		return retry, err
	})
	return c, err
}

func (h *http2) connectOnce(ctx context.Context) (c *http2Conn, retry bool, err error) {
	socket, err := h.upstream.dialHTTP2(ctx)
	if err != nil {
		return nil, true, err
	}
	c = &http2Conn{socket: socket, opened: time.Now(), retireAt: time.Now().Add(h.upstream.config.lifetime())}
	secured, err := h.secure(ctx, socket)
	if err == nil {
		c.window = &windowConn{Conn: secured, budget: windows()}
		c.ClientConn, err = h.handshake(ctx, c.window)
		retry = err != nil && ctx.Err() == nil && !isCertificateRejection(err)
	}
	if err != nil {
		abort(socket)
		return nil, retry, err
	}
	return c, false, nil
}

// secure completes the TLS handshake, if the upstream uses TLS.
func (h *http2) secure(ctx context.Context, socket net.Conn) (net.Conn, error) {
	config := h.upstream.tlsFor(h2.NextProtoTLS)
	if config == nil {
		return socket, nil
	}
	c := tls.Client(socket, config)
	err := c.HandshakeContext(ctx)
	if err == nil && c.ConnectionState().NegotiatedProtocol != h2.NextProtoTLS {
		err = errors.New("upstream did not negotiate HTTP/2")
	}
	return c, err
}

// handshake exchanges the HTTP/2 prefaces and reserves a stream.
func (h *http2) handshake(ctx context.Context, conn net.Conn) (*http.ClientConn, error) {
	preface := &prefaceConn{Conn: conn, result: make(chan error, 1)}
	t := &http.Transport{
		DialContext:            func(context.Context, string, string) (net.Conn, error) { return preface, nil },
		DisableCompression:     true,
		MaxResponseHeaderBytes: maxHeaderBytes,
		IdleConnTimeout:        idleTimeout,
		Protocols:              new(http.Protocols),
		HTTP2:                  &http.HTTP2Config{MaxReceiveBufferPerStream: maxWindow, MaxReadFrameSize: maxFrameSize},
	}
	t.Protocols.SetUnencryptedHTTP2(true) // conn already includes any TLS

	// The connection outlives the request, so it must not keep the values of the request's context.
	c, err := t.NewClientConn(context.Background(), "http", h.upstream.address)
	if err != nil {
		return nil, err
	}

	// keeps the idle timeout from closing the connection; failures are reported below
	_ = c.Reserve()
	select {
	case err = <-preface.result:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	c.Release()
	if err == nil && c.Reserve() != nil {
		err = errors.New("upstream allows no streams on a new HTTP/2 connection")
	}
	return c, err
}

// A prefaceConn reports on its result channel whether the server's HTTP/2 preface arrived. It sends
// nil on success, or an error if the connection fails first. A second call to Read implies a valid
// preface, because the HTTP/2 client stops reading after an invalid one. It also lowers the
// server's frame size. TestNetHTTPStopsReadingAfterInvalidPreface and TestHTTP2UploadBufferIsSmall
// check both.
type prefaceConn struct {
	net.Conn
	hasRead bool
	result  chan error
}

// Read implements net.Conn.
func (c *prefaceConn) Read(p []byte) (int, error) {
	if c.hasRead {
		task.Signal(c.result, nil)
	}
	n, err := c.Conn.Read(p)
	if !c.hasRead {
		replaceSetting(p[:n], h2.SettingMaxFrameSize, maxFrameSize)
	}
	c.hasRead = true
	if err != nil {
		task.Signal(c.result, err)
	}
	return n, err
}

// Close implements net.Conn.
func (c *prefaceConn) Close() error {
	task.Signal(c.result, errors.New("upstream does not support HTTP/2"))
	return c.Conn.Close()
}

// replaceSetting changes the value of a setting, if b starts with a SETTINGS frame that contains
// it.
func replaceSetting(b []byte, id h2.SettingID, value uint32) {
	const settingSize = 6
	if len(b) < frameHeaderSize || h2.FrameType(b[3]) != h2.FrameSettings {
		return
	}
	end := min(len(b), frameHeaderSize+int(binary.BigEndian.Uint32(b)>>8))
	for s := b[frameHeaderSize:end]; len(s) >= settingSize; s = s[settingSize:] {
		if h2.SettingID(binary.BigEndian.Uint16(s)) == id {
			binary.BigEndian.PutUint32(s[2:], value)
		}
	}
}
