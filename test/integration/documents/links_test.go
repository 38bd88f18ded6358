//go:build unix

package documents

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// referenceRE captures a path under docs or a README under test, with its optional anchor. The
// first alternative consumes the prefix that scripts/prepare-release.sh adds to such a path, and
// the second one consumes other URLs, whose paths belong to other sites.
var referenceRE = regexp.MustCompile(`https://github\.com/[\w.-]+/[\w.-]+/blob/v\d[^/]*/|https?://[^\s)"]+|((?:docs/[\w/-]+\.(?:md|png|svg)|\btest/(?:\w+/)?README\.md)(?:#[\w-]+)?)`)

// savedRE matches the files that were saved from a version.
var savedRE = regexp.MustCompile(`/testdata/\d+\.`)

// TestLinks verifies that references to the documentation point to existing files and headings.
func TestLinks(t *testing.T) {
	t.Run("relative links in Markdown", func(t *testing.T) {
		for _, name := range append(documents(t), "CHANGELOG.md", "SECURITY.md", "deploy/helm/idemproxy/README.md") {
			for _, m := range linkRE.FindAllStringSubmatch(prose(t, name), -1) {
				switch link := m[1]; {
				case strings.HasPrefix(link, "#"):
					checkLink(t, name, name+link)
				case !strings.Contains(link, ":"): // not an external URL
					checkLink(t, name, filepath.Join(filepath.Dir(name), link))
				}
			}
		}
	})
	// Error messages, logs, comments, configurations, and manifests name pages by their full path.
	t.Run("paths in tracked files", func(t *testing.T) {
		tracked, err := exec.Command("git", "-C", root, "ls-files", "-z").Output()
		if err != nil {
			t.Skipf("not a git checkout: %v", err)
		}
		for name := range strings.SplitSeq(string(tracked), "\x00") {
			if savedRE.MatchString(name) {
				continue // names the pages of an earlier version
			}
			content, err := os.ReadFile(filepath.Join(root, name))
			if err != nil || bytes.IndexByte(content, 0) >= 0 || !bytes.Contains(content, []byte("docs/")) && !bytes.Contains(content, []byte("README")) {
				continue // deleted, binary, or without references
			}
			text := strings.ReplaceAll(string(content), `\.`, ".") // a path in a regular expression
			for _, m := range referenceRE.FindAllStringSubmatch(text, -1) {
				if m[1] != "" {
					checkLink(t, name, m[1])
				}
			}
		}
	})
}

// checkLink checks a link in the file from. The link is relative to the repository root.
func checkLink(t *testing.T, from, link string) {
	t.Helper()
	to, anchor, _ := strings.Cut(link, "#")
	if _, err := os.Stat(filepath.Join(root, to)); err != nil {
		t.Errorf("%s: broken link to %s", from, link)
		return
	}
	matches := func(heading string) bool { return headingAnchor(heading) == anchor }
	if anchor != "" && !slices.ContainsFunc(headingRE.FindAllString(prose(t, to), -1), matches) {
		t.Errorf("%s: %s has no heading for #%s", from, to, anchor)
	}
}
