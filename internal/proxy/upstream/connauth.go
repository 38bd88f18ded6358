package upstream

import (
	"context"
	"net"
	"net/http"
	"strings"
)

type clientKey struct{}

// WithClientConn returns a context that identifies the client connection c. Use it as
// http.Server.ConnContext.
func WithClientConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, clientKey{}, c)
}

// clientOf identifies the client connection on which req arrived. It returns nil for HTTP/2, where
// one connection may carry requests from several clients.
func clientOf(req *http.Request) any {
	if req.ProtoMajor != 1 {
		return nil
	}
	return req.Context().Value(clientKey{})
}

// IsConnectionAuth reports whether the values of an Authorization or WWW-Authenticate header name a
// scheme that authenticates the whole connection (NTLM or Negotiate, RFC 4559). All later requests
// on such a connection are served as the same user.
func IsConnectionAuth(values []string) bool {
	for _, value := range values {
		for scheme := range strings.FieldsFuncSeq(value, func(r rune) bool { return r == ' ' || r == '\t' || r == ',' }) {
			if strings.EqualFold(scheme, "NTLM") || strings.EqualFold(scheme, "Negotiate") {
				return true
			}
		}
	}
	return false
}
