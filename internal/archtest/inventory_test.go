package archtest

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestInventoryNamesExistingTests checks that every claim in the test inventory names a test and
// that every named test exists.
func TestInventoryNamesExistingTests(t *testing.T) {
	const inventory = "test/README.md"
	page, err := os.ReadFile(filepath.Join(root(t), inventory))
	if err != nil {
		t.Fatal(err)
	}
	named := regexp.MustCompile("`([\\w./]+_test\\.go):(Test\\w+)`")
	claims, inClaimTable := 0, false
	for line := range strings.Lines(string(page)) {
		tests := named.FindAllStringSubmatch(line, -1)
		switch isRow := inClaimTable && !strings.HasPrefix(line, "| ---"); {
		case !strings.HasPrefix(line, "| "):
			inClaimTable = false
		case strings.HasPrefix(line, "| Claim |"):
			inClaimTable = true
		case isRow && len(tests) == 0:
			t.Errorf("claim names no test: %.100s", line)
		case isRow:
			claims++
		}
		for _, m := range tests {
			file, test := m[1], m[2]
			if top, _, _ := strings.Cut(file, "/"); top != "cmd" && top != "internal" && top != "test" {
				file = "test/e2e/" + file
			}
			source, err := os.ReadFile(filepath.Join(root(t), file))
			if err != nil {
				t.Error(err)
			} else if !strings.Contains(string(source), "\nfunc "+test+"(") {
				t.Errorf("%s names %s:%s, which does not exist", inventory, file, test)
			}
		}
	}
	if claims < 20 {
		t.Errorf("got %d claims, want at least 20; has the format of the page changed?", claims)
	}
}
