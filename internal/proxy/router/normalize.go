package router

import (
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

// normalizations are the ways in which servers read a path that isAmbiguous. What they return is cleaned
// afterwards.
var normalizations = []func(string) string{
	func(p string) string { return p },
	resolveDots,
	func(p string) string { return resolveDots(withoutAuthority(p)) },
	withoutParameters,
	func(p string) string { return resolveDots(withoutParameters(p)) },
	func(p string) string { return strings.TrimSuffix(p, "\n") }, // $ matches before it in regular expressions
	keepDots,
}

func isAmbiguous(p string) bool {
	return strings.Contains(p, "//") || strings.Contains(p, "/.") || strings.Contains(p, ";") || strings.HasSuffix(p, "\n")
}

// CleanPath merges slashes, resolves dot segments, and drops a trailing slash, as nginx does.
func CleanPath(p string) string {
	if p == "" || p[0] != '/' {
		p = "/" + p
	}
	return path.Clean(p)
}

// resolveDots resolves dot segments before slashes are merged, as RFC 3986, 5.2.4 and the URL of
// browsers and Node do: /a//../b is /a/b.
func resolveDots(p string) string {
	var kept []string
	for segment := range strings.SplitSeq(strings.TrimPrefix(plainDots(p), "/"), "/") {
		switch segment {
		case ".":
		case "..":
			kept = kept[:max(0, len(kept)-1)]
		default:
			kept = append(kept, segment)
		}
	}
	return "/" + strings.Join(kept, "/")
}

// plainDots decodes the dots of dot segments.
func plainDots(p string) string {
	if !strings.Contains(p, "%2") {
		return p
	}
	segments := strings.Split(p, "/")
	for i, s := range segments {
		if plain := strings.ReplaceAll(strings.ToLower(s), "%2e", "."); plain == "." || plain == ".." {
			segments[i] = plain
		}
	}
	return strings.Join(segments, "/")
}

// keepDots takes dot segments for names, as Express does: /pay/../x is below /pay.
func keepDots(p string) string {
	segments := strings.Split(plainDots(p), "/")
	for i, s := range segments {
		if s == "." || s == ".." {
			segments[i] = "..." // which is a name to everybody
		}
	}
	return strings.Join(segments, "/")
}

// withoutAuthority takes //host/path for a relative reference, as new URL(req.url, base) does in Node.
func withoutAuthority(p string) string {
	rest := strings.TrimLeft(p, "/")
	if len(p)-len(rest) < 2 {
		return p
	}
	_, rest, _ = strings.Cut(rest, "/")
	return "/" + rest
}

// withoutFormat cuts the extension of a path: Rails takes /pay.json for /pay, and so did Spring.
func withoutFormat(p string) string {
	p = CleanPath(p)
	return strings.TrimSuffix(p, path.Ext(p))
}

// withoutParameters cuts each segment at its first semicolon: Java's servers take /pay;a=b for /pay.
func withoutParameters(p string) string {
	segments := strings.Split(p, "/")
	for i, s := range segments {
		segments[i], _, _ = strings.Cut(s, ";")
	}
	return strings.Join(segments, "/")
}

// scriptPattern matches route paths that name a script. Servers run a script for every path below it too,
// and pass the remainder as PATH_INFO.
var scriptPattern = regexp.MustCompile(`(?i)(\.(php\d?|phtml|f?cgi|pl|py|rb|sh|wsgi|aspx?|as[hm]x|svc|jsp|cf[mc]|dll|exe)|/cgi-bin/(.*/)?[^/{}]+)$`)

// scriptDepth returns the number of segments of a route path that names a script, and 0 for other paths.
func scriptDepth(pattern string) int {
	if !scriptPattern.MatchString(pattern) {
		return 0
	}
	return strings.Count(pattern, "/")
}

// findWithPathInfo returns the route for a cleaned path, or for a script that the path begins with.
func (rs *Router) findWithPathInfo(r request, method, path string) *Route {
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

// pathInfoRank orders routes by host, literal segments and conditions. It ignores wildcards, so that an
// explicit route for /index.php/{rest...} does not lose its requests to one for /index.php.
func (rt *Route) pathInfoRank() []int { return []int{rt.rank[0], rt.rank[1], conditions(rt.Rule)} }
