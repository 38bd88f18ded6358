//go:build unix

package documents

import (
	"strings"
	"testing"
)

// TestIndexLinksEveryPage verifies that a reader can reach every page under docs from the README.
func TestIndexLinksEveryPage(t *testing.T) {
	const index = "README.md"
	linked := map[string]bool{}
	for _, m := range linkRE.FindAllStringSubmatch(prose(t, index), -1) {
		file, _, _ := strings.Cut(m[1], "#")
		linked[file] = true
	}
	for _, name := range documents(t) {
		if strings.HasPrefix(name, "docs/") && !linked[name] {
			t.Errorf("%s has no link to %s", index, name)
		}
	}
}
