package router

import (
	"net/http"
	"net/netip"
	"strings"

	"idemproxy/internal/dedup/policy"
)

// Normalize normalizes and checks a request before it is matched against the routes.
func Normalize(r *http.Request) *policy.Rejection {
	removeHTTPUpgrades(r.Header)
	return checkTarget(r)
}

// checkTarget refuses a request whose target or Host servers read in different ways: no rule could
// tell what the upstream would make of it.
func checkTarget(r *http.Request) *policy.Rejection {
	t := Target(r)
	path, _, _ := strings.Cut(t, "?")
	odd := func(c rune) bool { return c <= ' ' || c == '#' || c == 0x7F }
	origin := strings.HasPrefix(t, "/") && !strings.ContainsFunc(t, odd) && !strings.Contains(path, `\`) && !strings.Contains(r.URL.Path, "\x00")
	switch {
	case r.Method == http.MethodConnect, !origin && (t != "*" || r.Method != http.MethodOptions):
		return policy.Reject(policy.ReasonBadRequest, "The request target is not one that all servers read in the same way; nothing was sent on.")
	case !validHost(r.Host):
		return policy.Reject(policy.ReasonBadRequest, "The Host is neither a name nor an address, with or without a port; nothing was sent on.")
	}
	return nil
}

func validHost(host string) bool {
	port := ""
	if i := strings.LastIndexByte(host, ':'); i > strings.LastIndexByte(host, ']') {
		host, port = host[:i], host[i+1:]
	}
	if strings.Trim(port, "0123456789") != "" {
		return false
	}
	if strings.HasPrefix(host, "[") {
		_, err := netip.ParseAddr(strings.Trim(host, "[]"))
		return err == nil && strings.HasSuffix(host, "]")
	}
	return !strings.ContainsAny(host, `:,[]@/\?#% `)
}

// Target is the request target as it was sent and is forwarded, byte for byte. Of the absolute
// form (RFC 9112, 3.2.2) it is what follows the authority.
func Target(r *http.Request) string {
	t := r.RequestURI
	if t == "" || t[0] == '/' || t == "*" {
		return t
	}
	_, rest, _ := strings.Cut(t, ":") // after the scheme, which has no colon
	if authority, ok := strings.CutPrefix(rest, "//"); ok {
		at := strings.IndexAny(authority, "/?")
		switch {
		case at < 0:
			return "/"
		case authority[at] == '?':
			return "/" + authority[at:]
		default:
			return authority[at:]
		}
	}
	if strings.HasPrefix(rest, "/") {
		return rest
	}
	return r.URL.RequestURI()
}

// removeHTTPUpgrades drops what asks for another HTTP on the connection, or for TLS: it would open a
// tunnel past every rule. Java's HttpClient asks for h2c with each request in clear text.
func removeHTTPUpgrades(h http.Header) {
	delete(h, "Http2-Settings")
	if len(h["Upgrade"]) == 0 {
		return
	}
	var others []string
	for protocol := range strings.SplitSeq(strings.Join(h["Upgrade"], ","), ",") {
		protocol = strings.TrimSpace(protocol)
		lower := strings.ToLower(protocol)
		if protocol != "" && !strings.HasPrefix(lower, "h2") && !strings.HasPrefix(lower, "http") && !strings.HasPrefix(lower, "tls") {
			others = append(others, protocol)
		}
	}
	h.Del("Upgrade")
	if len(others) > 0 {
		h.Set("Upgrade", strings.Join(others, ", "))
	}
}
