package selector

import (
	"net/url"
	"strings"
)

// wildcardName returns the name of the wildcard in one segment of a path pattern, or "" if the
// segment is a literal. rest reports whether the wildcard matches all remaining segments.
func wildcardName(segment string) (name string, rest bool) {
	name, ok := strings.CutPrefix(segment, "{")
	if !ok || name == "$}" {
		return "", false
	}
	return strings.CutSuffix(strings.TrimSuffix(name, "}"), "...")
}

// WildcardValues returns the decoded values of a pattern's wildcards in a request target. It
// returns nil if servers could disagree on them, as they do on dot segments, empty segments, and
// path parameters.
func WildcardValues(pattern, target string) map[string]string {
	path, _, _ := strings.Cut(target, "?")
	segments := strings.Split(strings.TrimSuffix(path, "/"), "/")[1:]
	for i, raw := range segments {
		segment, err := url.PathUnescape(raw)
		isDotSegment := segment == "." || segment == ".."
		isDisputed := segment == "" || isDotSegment || strings.Contains(raw, ";")
		if err != nil || isDisputed {
			return nil
		}
		segments[i] = segment
	}

	values := map[string]string{}
	for i, want := range strings.Split(pattern, "/")[1:] {
		name, rest := wildcardName(want)
		literal, _ := url.PathUnescape(want)
		switch {
		case rest:
			values[name] = strings.Join(segments[i:], "/")
		case want == "" || want == "{$}": // a trailing slash
		case i >= len(segments), name == "" && !strings.EqualFold(literal, segments[i]):
			return nil
		case name != "":
			values[name] = segments[i]
		}
	}
	return values
}
