package policy

import (
	"net"
	"slices"
	"strings"
	"unicode"
)

// FoldHeaderName lowercases name and replaces all punctuation with hyphens. CGI and similar
// interfaces treat names that fold to the same string as one header. For example, PHP reads
// X.Account as X-Account.
func FoldHeaderName(name string) string {
	return strings.Map(func(c rune) rune {
		if isOtherPunctuation(c) {
			return '-'
		}
		return unicode.ToLower(c)
	}, name)
}

// HasOtherPunctuation reports whether a header name has punctuation other than hyphens.
func HasOtherPunctuation(name string) bool { return strings.ContainsFunc(name, isOtherPunctuation) }

func isOtherPunctuation(c rune) bool {
	return c != '-' && !unicode.IsLetter(c) && !unicode.IsDigit(c)
}

// CleanHost lowercases h and strips its port, IPv6 brackets, and trailing dot.
func CleanHost(h string) string {
	if strings.Contains(h, ":") { // otherwise, SplitHostPort would allocate an error
		if host, _, err := net.SplitHostPort(h); err == nil {
			h = host
		}
	}
	return strings.TrimSuffix(strings.ToLower(strings.Trim(h, "[]")), ".")
}

// hasName reports whether names contains header, ignoring case.
func hasName(names []string, header string) bool {
	return header != "" && slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, header) })
}

// distinct removes empty and repeated names, ignoring case.
func distinct(names []string) (kept []string) {
	for _, name := range names {
		if name != "" && !hasName(kept, name) {
			kept = append(kept, name)
		}
	}
	return kept
}

// knownMethods lists GET and the state-changing methods of HTTP, WebDAV, and CalDAV.
var knownMethods = []string{
	"GET", "POST", "PUT", "PATCH", "DELETE", "COPY", "MOVE",
	"MKCOL", "MKCALENDAR", "PROPPATCH", "LOCK", "UNLOCK", "ACL",
}
