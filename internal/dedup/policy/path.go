package policy

import (
	"net/url"
	"slices"
	"strings"
)

// isSubtree reports whether the rule's path matches paths of any depth.
func (r *Rule) isSubtree() bool {
	return strings.HasSuffix(r.Path, "/") || strings.HasSuffix(r.Path, "...}")
}

// hasWildcard reports whether the rule's path has a wildcard with the given name.
func (r *Rule) hasWildcard(name string) bool {
	return strings.Contains(r.Path, "/{"+name+"}") || strings.Contains(r.Path, "/{"+name+"...}")
}

// pathSegments returns the segments of the rule's path, without a final wildcard that can match
// nothing.
func (r *Rule) pathSegments() []string {
	return slices.DeleteFunc(strings.Split(r.Path, "/"), func(s string) bool {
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
