package proxy

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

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
func (rs *routes) findWithPathInfo(r *http.Request, method, path string) *route {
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
func (rt *route) pathInfoRank() []int { return []int{rt.rank[0], rt.rank[1], conditions(rt.rule)} }
