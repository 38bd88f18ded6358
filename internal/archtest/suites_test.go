package archtest

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestSuitesSkipPlainGoTest checks that `go test ./...` runs no more than `make test`.
func TestSuitesSkipPlainGoTest(t *testing.T) {
	skips := regexp.MustCompile(`(harness\.Main|testenv\.ExitUnlessSuite)\(m\)`)
	isSkipped := map[string]bool{}
	repository := os.DirFS(root(t))
	for _, top := range []string{"bench", "test/e2e", "test/integration", "test/stress"} {
		err := fs.WalkDir(repository, top, func(file string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(file, "_test.go") {
				return err
			}
			source, err := fs.ReadFile(repository, file)
			dir := filepath.Dir(file)
			isSkipped[dir] = isSkipped[dir] || skips.Match(source)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for dir, skipped := range isSkipped {
		if !skipped && dir != "test/e2e/smoke" {
			t.Errorf("the TestMain of %s must call harness.Main or testenv.ExitUnlessSuite", dir)
		}
	}
}
