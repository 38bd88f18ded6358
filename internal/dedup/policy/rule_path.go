package policy

import (
	"cmp"
	"net/netip"
	"regexp"
	"strings"

	"golang.org/x/net/http/httpguts"

	"idemproxy/internal/config/setting"
)

// checkPath refuses patterns of other routers and says how net/http has them. Whether the path is a
// pattern, and conflicts with no other, is the router's to say.
func (r *Rule) checkPath(c *setting.Errors) {
	_, path, _ := strings.Cut(r.Path, "/")
	query := withQuery.FindStringSubmatch(r.Path)
	right := translated(r.Path)
	switch {
	case r.Path == "":
		c.Add("path", "is missing: name one, such as /api/payments or /api/{rest...}")
	case severalPaths.MatchString(path):
		c.Add("path", "must be one path: write a route for each")
	case query != nil:
		c.Add("path", "ends where the query begins: write path: %s and query: {%s}", translated(query[1]), strings.NewReplacer("=", ": ", "&", ", ").Replace(query[2]))
	default:
		c.Require(right == r.Path, "path", "matches no request as it is: write %s; {id} is one segment, {rest...} all that follow", right)
	}
}

// checkHost refuses what no client sends as Host.
func (r *Rule) checkHost(c *setting.Errors) {
	_, err := netip.ParseAddr(strings.Trim(r.Host, "[]"))
	if r.Host == "" || err == nil {
		return
	}
	ascii, err := httpguts.PunycodeHostPort(r.Host)
	switch {
	case strings.ContainsAny(r.Host, "/: \t"):
		c.Add("host", "must be a host name alone, without a scheme, a port or a path")
	case err == nil && ascii != r.Host:
		c.Add("host", "must be as clients send it: write %s", ascii)
	default:
		c.Require(hostName.MatchString(r.Host), "host", "must be the name of one host, without wildcards: write a route for each host, or leave host out for all")
	}
}

var (
	hostName     = regexp.MustCompile(`^[A-Za-z0-9][\w.-]*$`)
	severalPaths = regexp.MustCompile(`[,\s]\s*/|[^/]\|`)
	withQuery    = regexp.MustCompile(`^([^?#(]*)\?([^=#(]+=[^#]*)`)

	wildcard = regexp.MustCompile(`^\{([A-Za-z_]\w*(\.\.\.)?|\$)\}$`)
	// foreign is a segment that stands for others in another router, or is a regular expression.
	foreign = regexp.MustCompile(`^[:(]|[.-]:|[*<>{}\[\]\\^…]|\.\+|^\+$|^\.\.\.$`)
	// greedy is one that stands for several segments, wherever it is.
	greedy = regexp.MustCompile(`\*\*|\.[*+]|\.\.|…|^\+$|^\{\*|^\{\w+\+|:path\}|<path:|^:\w+\+`)
	// begins is what stands before a path that others may follow, in Traefik, nginx and HAProxy.
	begins = regexp.MustCompile("(PathPrefix\\(`|\\^~ *|^location +|^path_beg +)$")
	// prefix is the end of /pay* and /pay.*, which mean /pay and what is below it.
	prefix = regexp.MustCompile(`^([\w-]*\w)\.?\*$`)
	// named finds the name in :id, {id:int}, <int:id>, (?P<id>\d+) and [id].
	named = regexp.MustCompile(`^(?::|\{|\[|(?:\(\?P?)?<(?:\w+:)?)([A-Za-z_]\w*)(?:$|[^\w-])`)
)

// translated writes a path of nginx, Traefik, Express, Spring, Kong and others as a pattern of
// net/http. What is one already stays as it is.
func translated(path string) string {
	if _, url, ok := strings.Cut(path, "://"); ok {
		path = url
	}
	switch i := strings.IndexByte(path, '/'); {
	case i < 0 && strings.ContainsAny(path, `\*$`):
		return "/{rest...}"
	case i < 0:
		path = "/" + path
	case i > 0: // after a method, a host, or the sign of a regular expression
		before := path[:i]
		path, _, _ = strings.Cut(path[i:], "`")
		if begins.MatchString(before) {
			path += "/*"
		}
	}
	path, _, _ = strings.Cut(strings.Trim(path, " \t\"',;"), "#")
	path = strings.NewReplacer(`\/`, "/", "(?:/", "/(", "(?:", "(", "[^/]", `\w`, "(/", "/(", `\.`, ".", `\-`, "-").Replace(path)
	var out string
	segments := strings.Split(path, "/")[1:]
	for i, s := range segments {
		last := i == len(segments)-1
		literal := strings.TrimRight(s, "?$")
		switch {
		case wildcard.MatchString(s):
			out += "/" + s
		case literal == "" && s != "": // the end of a regular expression
		case !foreign.MatchString(literal):
			literal, _, _ = strings.Cut(literal, "?")
			out += "/" + literal
		case last && prefix.MatchString(s):
			return out + "/" + prefix.FindStringSubmatch(s)[1] + "/{rest...}"
		case last && strings.Contains(s, "*") || greedy.MatchString(s):
			return out + "/{rest...}"
		default:
			name := "id"
			if m := named.FindStringSubmatch(s); m != nil {
				name = m[1]
			}
			for strings.Contains(out, "{"+name+"}") {
				name += "2"
			}
			out += "/{" + name + "}"
		}
	}
	return cmp.Or(out, "/{$}")
}
