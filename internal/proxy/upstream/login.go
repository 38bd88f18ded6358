package upstream

import (
	"context"
	"net"
	"net/http"
	"strings"
)

type clientKey struct{}

// WithClientConn returns a context for all requests of one client's connection. http.Server.ConnContext
// calls it.
func WithClientConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, clientKey{}, c)
}

// clientOf returns the connection by which a request came; nil if it may serve several clients.
func clientOf(req *http.Request) any {
	if req.ProtoMajor != 1 {
		return nil
	}
	return req.Context().Value(clientKey{})
}

// IsConnectionAuth reports whether a header has an authentication that holds for the whole connection:
// whoever sends the next request there is served as the same user.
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
