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

const minToken = 16 // characters: it must not be guessed

type tokenDigest [sha256.Size]byte

// ReadToken reads the listener's token, without the byte order mark and the white space that editors leave.
func ReadToken(file string) (string, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", fmt.Errorf("read the control listener's token: %w", err)
	}
	return strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff")), nil
}

func readDigest(file string) (tokenDigest, error) {
	token, err := ReadToken(file)
	if err != nil {
		return tokenDigest{}, err
	}
	if len(token) < minToken {
		return tokenDigest{}, fmt.Errorf("%s must hold %d characters or more, such as `openssl rand -hex 32` prints", file, minToken)
	}
	return sha256.Sum256([]byte(token)), nil
}

// admit says why a request is not served. Pages of other origins in an operator's browser
// don't know the token, and their requests tell their origin. Without a token, the check of
// the host keeps out names that were made to lead here (DNS rebinding). Local commands need no
// token, and can only drain and pause: the service beside the proxy may run as the same user.
func (s *Server) admit(r *http.Request) error {
	_, local := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	switch {
	case local && slices.Contains([]string{"/drain", "/pause", "/resume"}, r.URL.Path):
		return nil
	case local:
		return refused("no_such_call")
	case s.token == nil && !s.isOwnHost(r.Host):
		return refused("wrong_host")
	case isCrossOrigin(r):
		return refused("cross_origin")
	case s.token != nil && !isPage(r) && !s.hasToken(r):
		return refused("unauthorized")
	case s.token == nil && !readsOnly(r):
		return refused("read_only")
	default:
		return nil
	}
}

// readsOnly reports whether a call changes nothing.
func readsOnly(r *http.Request) bool {
	return r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodPost && r.URL.Path == lookupPath
}

func (s *Server) isOwnHost(host string) bool {
	host = hostname(host)
	return isLoopback(host) || host == hostname(s.Listen)
}

// hostname is a host in lower case, without its port and the dot that may end it.
func hostname(host string) string {
	return strings.TrimSuffix(strings.ToLower((&url.URL{Host: host}).Hostname()), ".")
}

// isCrossOrigin reports whether a browser sends this for a page of another origin. Another
// port of this machine is one, too.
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

// hasToken reports whether r carries the current token. Removing or emptying the file revokes the token.
func (s *Server) hasToken(r *http.Request) bool {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	got := sha256.Sum256([]byte(strings.TrimSpace(token)))
	want, ok := s.token.Current()
	return ok && strings.EqualFold(scheme, "Bearer") && subtle.ConstantTimeCompare(got[:], want[:]) == 1
}
