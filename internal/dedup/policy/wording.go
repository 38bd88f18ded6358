package policy

import (
	"cmp"
	"fmt"
	"strings"

	"idemproxy/internal/dedup/selector"
)

// clauses collects the phrases of one list in a Guarantee, such as CanRunTwiceIf.
type clauses []string

func (c *clauses) add(applies bool, text string) {
	if applies {
		*c = append(*c, text)
	}
}

// addList adds a clause in which %s stands for the alternatives, unless there are none.
func (c *clauses) addList(format string, alternatives []string) {
	c.add(len(alternatives) > 0, fmt.Sprintf(format, enumerate(alternatives, "or")))
}

// shortLabel is like Selector.Label, but names a header by itself. It returns "" for the zero
// selector.
func shortLabel(s selector.Selector) string {
	if s == (selector.Selector{}) {
		return ""
	}
	return cmp.Or(s.Header, s.Label())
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

// enumerate joins words as in "a, b, or c".
func enumerate(words []string, conjunction string) string {
	if len(words) <= 2 {
		return strings.Join(words, " "+conjunction+" ")
	}
	return strings.Join(words[:len(words)-1], ", ") + ", " + conjunction + " " + words[len(words)-1]
}
