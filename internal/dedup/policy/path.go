package policy

import (
	"net/url"
	"slices"
	"strings"
)

// The functions in this file examine a path pattern, which is the value of Rule.Path.

// isSubtree reports whether a pattern matches paths of any depth.
func isSubtree(pattern string) bool {
	return strings.HasSuffix(pattern, "/") || strings.HasSuffix(pattern, "...}")
}

// hasWildcard reports whether a pattern has a wildcard with the given name.
func hasWildcard(pattern, name string) bool {
	return strings.Contains(pattern, "/{"+name+"}") || strings.Contains(pattern, "/{"+name+"...}")
}

// pathSegments returns the segments of a pattern, without a final wildcard that can match
// nothing.
func pathSegments(pattern string) []string {
	return slices.DeleteFunc(strings.Split(pattern, "/"), func(s string) bool {
		return s == "" || s == "{$}" || strings.HasSuffix(s, "...}")
	})
}

// variableSegments returns the decoded segments of a target's path that are not literals of the
// pattern. For example, the pattern /hooks/{id} and the target /hooks/a give ["a"].
//
// It normalizes as little as possible. If two distinct paths got the same scope, a request for one
// could count as a duplicate of a request for the other. In particular, it keeps dot segments,
// because Express routes /hooks/a/../b to the handler for a.
func variableSegments(pattern, target string) (segments []string) {
	target, _, _ = strings.Cut(target, "?")
	literals := strings.Split(pattern, "/")[1:]
	for i, raw := range strings.FieldsFunc(target, func(c rune) bool { return c == '/' }) {
		segment, err := url.PathUnescape(raw)
		if err != nil {
			segment = raw
		}
		literal := ""
		if i < len(literals) && !strings.HasPrefix(literals[i], "{") {
			literal, _ = url.PathUnescape(literals[i])
		}
		if !strings.EqualFold(segment, literal) {
			segments = append(segments, segment)
		}
	}
	return segments
}
