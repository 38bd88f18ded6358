package upstream

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
)

type clientKey struct{}

// A clientConn identifies a client connection, to which upstream connections can be pinned.
type clientConn struct {
	closed atomic.Bool
	pool   atomic.Pointer[http1] // set once a connection has been pinned
}

// WithClientConn returns a context that identifies a new client connection, for use in
// http.Server.ConnContext. Call closed when that connection ends, to close the upstream connections
// that are pinned to it.
func WithClientConn(ctx context.Context) (_ context.Context, closed func()) {
	client := new(clientConn)
	return context.WithValue(ctx, clientKey{}, client), client.close
}

func (client *clientConn) close() {
	client.closed.Store(true)
	if h := client.pool.Load(); h != nil {
		h.closeIdle(func(c *conn) bool { return c.pinned && c.client == client })
	}
}

// pin notes that h holds a connection for the client. It returns false if the client is unknown or
// has left.
func (client *clientConn) pin(h *http1) bool {
	if client == nil {
		return false
	}
	client.pool.Store(h)
	return !client.closed.Load()
}

// clientOf identifies the client connection on which req arrived. It returns nil for HTTP/2, where
// one connection may carry requests from several clients.
func clientOf(req *http.Request) *clientConn {
	if req.ProtoMajor != 1 {
		return nil
	}
	client, _ := req.Context().Value(clientKey{}).(*clientConn)
	return client
}

// IsConnectionAuth reports whether the values of an Authorization or WWW-Authenticate header name a
// scheme that authenticates the whole connection (NTLM or Negotiate, RFC 4559). All later requests
// on such a connection are served as the same user.
func IsConnectionAuth(values []string) bool {
	for _, value := range values {
		for scheme := range strings.FieldsFuncSeq(value, func(r rune) bool {
			return r == ' ' || r == '\t' || r == ','
		}) {
			if strings.EqualFold(scheme, "NTLM") || strings.EqualFold(scheme, "Negotiate") {
				return true
			}
		}
	}
	return false
}
