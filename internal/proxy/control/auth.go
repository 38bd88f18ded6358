package control

import (
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
)

const minToken = 16 // minimum length, so that the token cannot be guessed

type tokenDigest [sha256.Size]byte

// ReadToken reads the control token from file. It strips a byte order mark and surrounding white
// space.
func ReadToken(file string) (string, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", fmt.Errorf("read control token: %w", err)
	}
	return strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff")), nil
}

func readDigest(file string) (tokenDigest, error) {
	token, err := ReadToken(file)
	if err != nil {
		return tokenDigest{}, err
	}
	if len(token) < minToken {
		return tokenDigest{}, fmt.Errorf("%s must contain at least %d characters; generate a token with `openssl rand -hex 32`", file, minToken)
	}
	return sha256.Sum256([]byte(token)), nil
}

// authorize returns an error if r must be rejected.
//
// Cross-origin browser requests are always rejected. If no token is configured, the Host header is
// checked to prevent DNS rebinding. Requests on the local Unix socket need no token but can only
// drain, pause, and resume. They are restricted because an upstream that runs as the same user as
// the proxy can also use the socket.
func (s *Server) authorize(r *http.Request) error {
	_, local := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	switch {
	case local && slices.Contains([]string{"/drain", "/pause", "/resume"}, r.URL.Path):
		return nil
	case local:
		return problemCode("no_such_call")
	case s.token == nil && !s.isOwnHost(r.Host):
		return problemCode("wrong_host")
	case isCrossOrigin(r):
		return problemCode("cross_origin")
	case s.token != nil && !isPage(r) && !s.hasToken(r):
		return problemCode("unauthorized")
	case s.token == nil && !isReadOnly(r):
		return problemCode("read_only")
	default:
		return nil
	}
}

// isReadOnly reports whether r cannot change any state.
func isReadOnly(r *http.Request) bool {
	return r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodPost && r.URL.Path == lookupPath
}

func (s *Server) isOwnHost(host string) bool {
	host = hostname(host)
	return isLoopback(host) || host == hostname(s.Listen)
}

// hostname returns host in lower case, without its port or trailing dot.
func hostname(host string) string {
	return strings.TrimSuffix(strings.ToLower((&url.URL{Host: host}).Hostname()), ".")
}

// isCrossOrigin reports whether a browser sent r on behalf of another origin. Another port on the
// same host counts as another origin.
func isCrossOrigin(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" && site != "none" {
		return true
	}
	origin := r.Header.Get("Origin")
	if origin == "" {
		return false
	}
	u, err := url.Parse(origin)
	return err != nil || u.Host == "" || !strings.EqualFold(u.Host, r.Host)
}

// hasToken reports whether r carries the current token. Removing or emptying the token file revokes
// the token.
func (s *Server) hasToken(r *http.Request) bool {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	got := sha256.Sum256([]byte(strings.TrimSpace(token)))
	want, ok := s.token.Current()
	return ok && strings.EqualFold(scheme, "Bearer") && subtle.ConstantTimeCompare(got[:], want[:]) == 1
}
