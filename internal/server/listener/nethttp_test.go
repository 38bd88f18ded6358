package listener

import (
	"bytes"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"idemproxy/test/support/testenv"
)

// The tests in this file check undocumented behavior of net/http, which a Go version may change.

// A readLog records the offset at which each read from a connection has ended.
type readLog struct {
	offset int
	ends   sync.Map
}

func (l *readLog) read(c net.Conn, p []byte) (int, error) {
	n, err := c.Read(p)
	l.offset += n
	l.ends.Store(l.offset, true)
	return n, err
}

type loggedConn struct {
	net.Conn
	log *readLog
}

func (c loggedConn) Read(p []byte) (int, error) { return c.log.read(c.Conn, p) }

// A loggedTLSConn wraps a tls.Conn in the same way as tlsConn.
type loggedTLSConn struct {
	*tls.Conn
	log *readLog
}

func (c loggedTLSConn) Read(p []byte) (int, error) { return c.log.read(c.Conn, p) }

type wrappingListener struct {
	net.Listener
	wrap func(net.Conn) net.Conn
}

func (l wrappingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.wrap(c), nil
}

// dialHTTP2 starts a server and returns a connection to it, on which nothing has been sent.
func dialHTTP2(t *testing.T, handle http.HandlerFunc, wrap func(net.Conn) net.Conn) net.Conn {
	s := httptest.NewUnstartedServer(handle)
	s.Listener = wrappingListener{s.Listener, wrap}
	s.Config.Protocols, s.Config.HTTP2 = new(http.Protocols), &http.HTTP2Config{MaxConcurrentStreams: maxStreams}
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetHTTP2(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	c, err := net.Dial("tcp", s.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(testenv.Timeout))
	return c
}

func writeGet(f *http2.Framer, stream uint32) {
	const get = "\x82\x86\x84\x01\x01x" // GET http://x/ in HPACK
	_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: []byte(get), EndHeaders: true, EndStream: true})
}

func awaitFrame(t *testing.T, f *http2.Framer, kind http2.FrameType) {
	t.Helper()
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			t.Fatalf("pacer (pacer.go) expects net/http to serve HTTP/2 on a wrapped connection: waiting for %v: %v", kind, err)
		}
		if frame.Header().Type == kind {
			return
		}
	}
}

func TestNetHTTPReadsOneFrameAtATime(t *testing.T) {
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	for _, protocol := range []string{"h2c", "h2"} {
		t.Run(protocol, func(t *testing.T) {
			var log readLog
			c := dialHTTP2(t, func(http.ResponseWriter, *http.Request) {}, func(c net.Conn) net.Conn {
				if protocol == "h2c" {
					return loggedConn{c, &log}
				}
				return loggedTLSConn{tls.Server(c, &tls.Config{Certificates: certified.TLS.Certificates, NextProtos: []string{"h2"}}), &log}
			})
			if protocol == "h2" {
				c = tls.Client(c, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
			}
			sent := bytes.NewBufferString(http2.ClientPreface)
			framer := http2.NewFramer(sent, c)
			_ = framer.WriteSettings()
			_, _ = c.Write(sent.Bytes())
			// until now, net/http has used its buffer for HTTP/1
			awaitFrame(t, framer, http2.FrameSettings)

			ends := []int{sent.Len()}
			for i := range uint32(20) {
				writeGet(framer, 2*i+1)
				ends = append(ends, sent.Len())
			}
			_ = framer.WritePing(false, [8]byte{})
			_, _ = c.Write(sent.Bytes()[ends[0]:])
			awaitFrame(t, framer, http2.FramePing)
			for _, end := range ends[1:] {
				if _, ok := log.ends.Load(end); !ok {
					t.Fatal("net/http read beyond the end of a frame, or bypassed the connection's Read method, so pacer.scan (pacer.go) can no longer hold back single requests")
				}
			}
		})
	}
}

func TestNetHTTPLimitsHandlersOfResetStreams(t *testing.T) {
	var started atomic.Int32
	finish := make(chan struct{})
	defer close(finish)
	c := dialHTTP2(t, func(http.ResponseWriter, *http.Request) {
		started.Add(1)
		<-finish
	}, func(c net.Conn) net.Conn { return c })
	framer := http2.NewFramer(c, c)
	_, _ = c.Write([]byte(http2.ClientPreface))
	_ = framer.WriteSettings()
	for i := range uint32(maxStreams + maxQueued) {
		writeGet(framer, 2*i+1)
		_ = framer.WriteRSTStream(2*i+1, http2.ErrCodeCancel)
		_ = framer.WritePing(false, [8]byte{})
		awaitFrame(t, framer, http2.FramePing)
	}
	testenv.Poll(testenv.Timeout, func() bool { return started.Load() >= maxStreams })
	if got := started.Load(); got != maxStreams {
		t.Errorf("net/http started %d handlers for reset streams, but pacer.wait (pacer.go) relies on a limit of maxStreams, %d", got, maxStreams)
	}
}
