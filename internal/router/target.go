package router

import (
	"net/http"
	"net/netip"
	"strings"
	"unicode/utf8"

	"idemproxy/internal/dedup/rejection"
)

// Normalize prepares r for matching. It removes protocol upgrades that would bypass the rules and
// returns a rejection if the request target or Host is invalid or ambiguous.
func Normalize(r *http.Request) *rejection.Rejection {
	removeHTTPUpgrades(r.Header)
	return checkTarget(r)
}

// checkTarget rejects a request whose target or Host is so ambiguous that the router cannot predict
// how the upstream would interpret it.
func checkTarget(r *http.Request) *rejection.Rejection {
	t := Target(r)
	path, _, _ := strings.Cut(t, "?")
	invalid := func(c rune) bool { return c <= ' ' || c == '#' || c == 0x7F }
	ambiguous := strings.ContainsFunc(t, invalid) || strings.Contains(path, `\`) || strings.Contains(r.URL.Path, "\x00") || endsWithNoBreakSpace(t)
	originForm := strings.HasPrefix(t, "/") && !ambiguous
	asteriskForm := t == "*" && r.Method == http.MethodOptions
	switch {
	case r.Method == http.MethodConnect, !originForm && !asteriskForm:
		return rejection.New(rejection.BadRequest, "The request target is invalid or ambiguous. The request was not forwarded.")
	case !validHost(r.Host):
		return rejection.New(rejection.BadRequest, "The Host header must be a host name or an IP address, with an optional port. The request was not forwarded.")
	}
	return nil
}

// endsWithNoBreakSpace reports whether target ends with an unencoded byte 0xA0 that can't belong to
// a multibyte character. Express on Node.js 18 trims that byte as white space.
func endsWithNoBreakSpace(target string) bool {
	end := len(target)
	for end > 0 && target[end-1] == 0xA0 {
		end--
	}
	return 0 < end && end < len(target) && target[end-1] < utf8.RuneSelf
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

// Target returns the request target exactly as the client sent it. The proxy forwards the target
// unchanged. For the absolute form (RFC 9112, section 3.2.2), Target returns the part after the
// authority.
func Target(r *http.Request) string {
	t := r.RequestURI
	if t == "" || t[0] == '/' || t == "*" {
		return t
	}
	_, rest, _ := strings.Cut(t, ":") // strip the scheme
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

// removeHTTPUpgrades removes offers to upgrade to another HTTP version or to TLS. Such an upgrade
// would open a tunnel that bypasses all rules. These offers are common: Java's HttpClient offers
// h2c on every cleartext request.
func removeHTTPUpgrades(h http.Header) {
	delete(h, "Http2-Settings")
	if len(h["Upgrade"]) == 0 {
		return
	}
	var others []string
	for protocol := range strings.SplitSeq(strings.Join(h["Upgrade"], ","), ",") {
		protocol = strings.TrimSpace(protocol)
		lower := strings.ToLower(protocol)
		carriesHTTP := strings.HasPrefix(lower, "h2") ||
			strings.HasPrefix(lower, "http") || strings.HasPrefix(lower, "tls")
		if protocol != "" && !carriesHTTP {
			others = append(others, protocol)
		}
	}
	h.Del("Upgrade")
	if len(others) > 0 {
		h.Set("Upgrade", strings.Join(others, ", "))
	}
}
