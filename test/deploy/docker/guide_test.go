//go:build linux

package docker

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/deploy/traffic"
)

// This file runs the blocks of docs/guides/compose.md in front of an application that exits
// immediately on SIGTERM.

// guideBlock returns the guide's first code block that is in the given language and contains text.
func guideBlock(t *testing.T, language, text string) string {
	t.Helper()
	for _, m := range regexp.MustCompile("(?s)```"+language+" [^\n]*\n(.*?)```").FindAllStringSubmatch(read(t, root+"/docs/guides/compose.md"), -1) {
		if strings.Contains(m[1], text) {
			return m[1]
		}
	}
	t.Fatalf("the guide has no %s block with %q", language, text)
	return ""
}

// newPastedProject returns a project in an empty directory, to which the guide's service has been
// added.
func newPastedProject(t *testing.T) *project {
	t.Helper()
	dir, provider := t.TempDir(), newProvider(t)
	app := fmt.Sprintf("name: shop\nservices:\n  app:\n    image: shop:1\n    environment: {RELEASE: a, LISTEN: \":3000\", PROVIDER_URL: %q}\n", provider.URL)
	text := strings.Replace(guideBlock(t, "yaml", "image:"), "services:\n", app, 1)
	check(t, os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte(text), 0o644))
	p := openProject(t, dir, "compose.yaml")
	p.provider = provider
	return p
}

// unknownAfter runs a Compose command under load, after a change of the application, and counts the
// unknown outcomes.
func (p *project) unknownAfter(t *testing.T, args ...string) int {
	t.Helper()
	p.edit(t, "compose.yaml", `RELEASE: \w+`, "${0}a")
	result := p.underLoad(t, func(*traffic.Load) { p.compose(t, args...) })
	t.Logf("%s left %d unknown outcomes", args, result.Unknown)
	return result.Unknown
}

func TestPastedService(t *testing.T) {
	parallel(t)
	p := newPastedProject(t)
	p.up(t)
	if p.unknownAfter(t, "up", "-d") > 0 {
		t.Error("want no unknown outcomes after up -d")
	}
	p.unknownAfter(t, "restart") // depends on which container stops first

	result := p.underLoad(t, func(*traffic.Load) { p.compose(t, "up", "-d", "app") })
	listed := p.compose(t, "exec", "idemproxy", "/idemproxy", "keys", "list", "--state", "unknown")
	if !slices.ContainsFunc(result.Keys, func(key string) bool { return strings.Contains(listed, key) }) {
		t.Errorf("after %d unknown outcomes, the list shows no key that a client sent:\n%s", result.Unknown, listed)
	}
}

func TestProxyAndServiceInOneContainer(t *testing.T) {
	parallel(t)
	p := newPastedProject(t)
	const base = "FROM redis:7-alpine\nCOPY --from=shop:1 /shop /\n" // any image with a shell
	dockerfile := base + strings.Replace(guideBlock(t, "dockerfile", "ENTRYPOINT"), `"node", "server.js"`, `"/shop"`, 1)
	check(t, os.WriteFile(filepath.Join(p.dir, "Dockerfile"), []byte(dockerfile), 0o644))
	check(t, os.WriteFile(filepath.Join(p.dir, "entrypoint.sh"), []byte(read(t, root+"/deploy/entrypoint/entrypoint.sh")), 0o755))
	docker(t, "build", "--tag", "shop:guarded", p.dir)
	// Merge the two services.
	p.edit(t, "compose.yaml", `(?s)image: shop:1\n    environment: \{(RELEASE: a), (LISTEN: "[^"]*"), (PROVIDER_URL: "[^"]*")\}.*?environment:\n`,
		"image: shop:guarded\n    environment:\n      $1\n      $2\n      $3\n")
	p.edit(t, "compose.yaml", `    depends_on: .*\n`, "")
	p.edit(t, "compose.yaml", `http://app:`, "http://127.0.0.1:")
	p.up(t)
	for _, command := range [][]string{{"up", "-d"}, {"up", "-d", "app"}, {"restart"}} {
		if p.unknownAfter(t, command...) > 0 {
			t.Errorf("want no unknown outcomes after %s", command)
		}
	}
}
