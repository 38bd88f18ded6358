package router

import (
	"bytes"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

// normalizations are the ways in which common servers interpret an ambiguous path; see isAmbiguous.
// The caller applies cleanPath to each result.
var normalizations = []func(string) string{
	func(p string) string { return p },
	resolveDots,
	func(p string) string { return resolveDots(withoutAuthority(p)) },
	withoutUserAndHost,
	withoutParameters,
	func(p string) string { return resolveDots(withoutParameters(p)) },
	// in many regular expression engines, $ matches before a trailing newline
	func(p string) string { return strings.TrimSuffix(p, "\n") },
	keepDots,
}

func isAmbiguous(p string) bool {
	return strings.Contains(p, "//") || strings.Contains(p, "/.") ||
		strings.Contains(p, ";") || strings.HasSuffix(p, "\n")
}

// cleanPath merges slashes and resolves dot segments, as nginx does. It also drops a trailing
// slash.
func cleanPath(p string) string {
	if p == "" || p[0] != '/' {
		p = "/" + p
	}
	return path.Clean(p)
}

// resolveDots resolves dot segments without merging slashes first, so /a//../b becomes /a/b. This
// follows RFC 3986, section 5.2.4, and the URL class of browsers and Node.js.
func resolveDots(p string) string {
	p = decodeDots(p)
	if !strings.Contains(p, "/.") {
		return p
	}
	kept := make([]byte, 0, len(p)+1)
	for segment := range strings.SplitSeq(strings.TrimPrefix(p, "/"), "/") {
		switch segment {
		case ".":
		case "..":
			kept = kept[:max(0, bytes.LastIndexByte(kept, '/'))]
		default:
			kept = append(append(kept, '/'), segment...)
		}
	}
	return string(kept)
}

// mapSegments returns p with each segment replaced by the result of f.
func mapSegments(p string, f func(string) string) string {
	var mapped strings.Builder
	mapped.Grow(len(p))
	start := 0
	for i := range len(p) {
		if p[i] == '/' {
			mapped.WriteString(f(p[start:i]))
			mapped.WriteByte('/')
			start = i + 1
		}
	}
	mapped.WriteString(f(p[start:]))
	return mapped.String()
}

// decodeDots decodes percent-encoded dot segments, such as %2e%2e.
func decodeDots(p string) string {
	if !strings.Contains(p, "%2e") && !strings.Contains(p, "%2E") {
		return p
	}
	return mapSegments(p, func(s string) string {
		switch s {
		case "%2e", "%2E":
			return "."
		case ".%2e", ".%2E", "%2e.", "%2E.", "%2e%2e", "%2e%2E", "%2E%2e", "%2E%2E":
			return ".."
		}
		return s
	})
}

// keepDots treats dot segments as ordinary names, as Express does: /pay/../x stays under /pay.
func keepDots(p string) string {
	return mapSegments(decodeDots(p), func(s string) string {
		if s == "." || s == ".." {
			return "..." // a placeholder that cleanPath leaves alone
		}
		return s
	})
}

// withoutAuthority strips the host from //host/path, as new URL(req.url, base) does in Node.js.
func withoutAuthority(p string) string {
	rest := strings.TrimLeft(p, "/")
	if len(p)-len(rest) < 2 {
		return p
	}
	_, rest, _ = strings.Cut(rest, "/")
	return "/" + rest
}

// withoutUserAndHost strips the start of //user@host/path, as url.parse does in Node.js. That
// function also ends the host at a percent sign, so //user@host%70ay has the path %70ay, which
// decodes to "pay".
func withoutUserAndHost(p string) string {
	rest, ok := strings.CutPrefix(p, "//")
	authority, _, _ := strings.Cut(rest, "/")
	at := strings.LastIndexByte(authority, '@')
	if !ok || at < 0 {
		return p
	}
	host, _, _ := strings.Cut(authority[at:], "%")
	return rest[at+len(host):]
}

// withoutFormat strips the extension of a cleaned path. Rails and older versions of Spring route
// /pay.json to /pay.
func withoutFormat(p string) string { return strings.TrimSuffix(p, path.Ext(p)) }

// withoutParameters truncates each segment at its first semicolon. Java servers route /pay;a=b to
// /pay.
func withoutParameters(p string) string {
	if !strings.Contains(p, ";") {
		return p
	}
	return mapSegments(p, func(s string) string {
		s, _, _ = strings.Cut(s, ";")
		return s
	})
}

// scriptPattern matches route paths that name a script. Servers also run a script for every path
// under it and pass the remainder as PATH_INFO.
var scriptPattern = regexp.MustCompile(`(?i)(\.(php\d?|phtml|f?cgi|pl|py|rb|sh|wsgi|aspx?|as[hm]x|svc|jsp|cf[mc]|dll|exe)|/cgi-bin/(.*/)?[^/{}]+)$`)

// scriptDepth returns the number of segments in a route path if the path names a script, and 0
// otherwise.
func scriptDepth(pattern string) int {
	if !scriptPattern.MatchString(pattern) {
		return 0
	}
	return strings.Count(pattern, "/")
}

// findWithPathInfo returns the route for a cleaned path. It also considers routes for a script at
// the start of the path, so /index.php/x can match a route for /index.php.
func (rs *Router) findWithPathInfo(r *request, method, path string) *Route {
	rt := rs.find(r, method, &url.URL{Path: path})
	for _, depth := range rs.scriptDepths {
		if strings.Count(path, "/") <= depth {
			continue
		}
		prefix := strings.Join(strings.SplitN(path, "/", depth+2)[:depth+1], "/")
		script := rs.find(r, method, &url.URL{Path: prefix})
		if script == nil || script.scriptDepth != depth {
			continue
		}
		if rt == nil || slices.Compare(script.pathInfoRank(), rt.pathInfoRank()) > 0 {
			rt = stricter(script, rt)
		}
	}
	return rt
}

// pathInfoRank ranks a route by its host, literal segments, and conditions. It ignores wildcards so
// that a route for /index.php does not outrank an explicit route for /index.php/{rest...}.
func (rt *Route) pathInfoRank() []int { return []int{rt.rank[0], rt.rank[1], conditionCount(rt.Rule)} }
