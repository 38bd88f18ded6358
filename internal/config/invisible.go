package config

import (
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml/ast"
)

// invisible matches the characters that come along unseen when text is copied from a web page. A
// path or a selector with one of them would match nothing. Inside a value, other spaces and joiners
// belong to some languages.
var invisible = regexp.MustCompile(`^[^\PZ ]|^\p{Cf}|[^\PZ ]$|\p{Cf}$|[\x{AD}\x{200B}\x{2060}\x{FEFF}]`)

// checkVisible reports an invisible character in n, unless it is written as an escape sequence.
func (t *treeBuilder) checkVisible(n *ast.StringNode) {
	found := invisible.FindString(n.Value)
	if found != "" && strings.Contains(n.GetToken().Origin, found) {
		c, _ := utf8.DecodeRuneInString(found)
		t.errorf(t.origin(n), `contains the invisible character %U; retype it, or write \u%04x in double quotes if it is intended`, c, c)
	}
}
