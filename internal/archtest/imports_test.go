// Package archtest holds no code, only the tests that keep the shape of this repository: which
// package may import which, how long files and functions may be, and what may not be named
// anywhere.
package archtest

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "idemproxy/"

// A row is what a package may import.
type row struct {
	imports string // packages below internal/
	tests   string // what only its tests may import besides
	forbids string // other packages, and what is below them
}

const (
	commandLine = "flag github.com/spf13"
	noHTTP      = "net/http " + commandLine
)

// rows has a row for each package that imports something below internal/, or is there. Imports
// point down and never sideways: no store knows its sister.
func rows() map[string]row {
	const core = "dedup dedup/policy store/driver metrics "
	ofStore := row{imports: "store/driver", tests: "store/storetest", forbids: noHTTP}
	return map[string]row{
		"cmd/idemproxy":             {imports: core + "config proxy proxy/control proxy/health proxy/router dedup/keyadmin store store/pgstore", tests: "store/memstore store/storetest"},
		"internal/config":           {imports: "proxy proxy/control proxy/health proxy/limits proxy/router proxy/tracing proxy/upstream store dedup/policy", forbids: "flag github.com/spf13/cobra"},
		"internal/config/setting":   {forbids: noHTTP},
		"internal/proxy":            {imports: core + "proxy/bearer proxy/health proxy/limits proxy/livefile proxy/upstream", tests: "store/memstore", forbids: commandLine},
		"internal/proxy/bearer":     {imports: "proxy/livefile dedup/policy metrics", forbids: commandLine},
		"internal/proxy/control":    {imports: core + "proxy/health proxy/livefile dedup/keyadmin", tests: "store/memstore", forbids: commandLine},
		"internal/proxy/health":     {imports: "store/driver metrics", forbids: commandLine},
		"internal/proxy/limits":     {imports: "metrics", forbids: noHTTP},
		"internal/proxy/livefile":   {forbids: noHTTP},
		"internal/proxy/upstream":   {imports: "proxy/livefile dedup/policy", forbids: commandLine},
		"internal/store":            {imports: "store/driver store/filestore store/memstore store/pgstore store/redisstore metrics", tests: "store/storetest dedup", forbids: noHTTP},
		"internal/store/driver":     {forbids: noHTTP},
		"internal/store/filestore":  ofStore,
		"internal/store/memstore":   ofStore,
		"internal/store/pgstore":    ofStore,
		"internal/store/redisstore": ofStore,
		"internal/store/storetest":  {imports: "store/driver", forbids: noHTTP},
		"internal/dedup":            {imports: "dedup/policy store/driver", tests: "dedup/keyadmin store/memstore", forbids: "flag net/http"}, // and all modules: see wrong
		"internal/dedup/keyadmin":   {imports: "dedup dedup/policy store/driver", tests: "store/memstore", forbids: noHTTP},
		"internal/dedup/policy":     {imports: "store/driver", tests: "dedup", forbids: noHTTP},
		"internal/metrics":          {forbids: commandLine},
		"internal/archtest":         {},
	}
}

// httpguts checks names and values of headers; it is the one module that dedup may import.
const httpguts = "golang.org/x/net/http/httpguts"

// wrong says whether a package, or its tests, must not import another one.
func wrong(from, imports string, test bool) bool {
	r, known := rows()[from]
	if !known && strings.HasPrefix(from, "internal/") {
		return true // a new package is a decision, not an accident
	}
	if imports == module+"test/e2e/harness" {
		return !strings.HasPrefix(from, "test/")
	}
	if ours, ok := strings.CutPrefix(imports, module); ok {
		allowed := strings.Fields(r.imports)
		if known {
			allowed = append(allowed, "config/setting") // a leaf that every section of the configuration needs
		}
		if test {
			allowed = append(allowed, strings.Fields(r.tests)...)
		}
		if ours == "test/testenv" {
			return !test && !strings.HasPrefix(from, "test/") && from != "bench"
		}
		return ours != from && !slices.Contains(allowed, strings.TrimPrefix(ours, "internal/"))
	}
	first, _, _ := strings.Cut(imports, "/")
	isModule := strings.Contains(first, ".")
	return !test && (from == "internal/dedup" && isModule && imports != httpguts || imports != httpguts && slices.ContainsFunc(strings.Fields(r.forbids), func(f string) bool {
		return imports == f || strings.HasPrefix(imports, f+"/")
	}))
}

func TestImports(t *testing.T) {
	cmd := exec.Command("go", "list", "-e", "-json=ImportPath,Imports,TestImports,XTestImports", "./...")
	cmd.Dir, cmd.Stderr = root(t), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	found := 0
	for d := json.NewDecoder(strings.NewReader(string(out))); ; found++ {
		var p struct {
			ImportPath                         string
			Imports, TestImports, XTestImports []string
		}
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatalf("read the output of go list: %v", err)
		}
		from := strings.TrimPrefix(p.ImportPath, module)
		if _, known := rows()[from]; !known && strings.HasPrefix(from, "internal/") {
			t.Errorf("%s has no row in internal/archtest", from)
		}
		for _, imports := range p.Imports {
			if wrong(from, imports, false) {
				t.Errorf("%s must not import %s", from, imports)
			}
		}
		for _, imports := range slices.Concat(p.TestImports, p.XTestImports) {
			if wrong(from, imports, true) {
				t.Errorf("the tests of %s must not import %s", from, imports)
			}
		}
	}
	if found < len(rows()) {
		t.Errorf("go list names %d packages, and there are %d rows", found, len(rows()))
	}
}

// TestWrongImportsAreFound proves that each kind of wrong import is.
func TestWrongImportsAreFound(t *testing.T) {
	for _, tc := range []struct {
		from, imports string
		test, wrong   bool
	}{
		{from: "cmd/idemproxy", imports: "idemproxy/internal/config"},
		{from: "internal/store/redisstore", imports: "idemproxy/internal/store/pgstore", wrong: true},
		{from: "internal/store/redisstore", imports: "idemproxy/internal/store/memstore", test: true, wrong: true},
		{from: "internal/store/redisstore", imports: "idemproxy/internal/store/storetest", test: true},
		{from: "internal/proxy", imports: "idemproxy/internal/store", wrong: true},
		{from: "internal/proxy", imports: "idemproxy/internal/proxy/control", wrong: true},
		{from: "internal/proxy/upstream", imports: "idemproxy/internal/proxy/limits", wrong: true},
		{from: "internal/store", imports: "idemproxy/internal/proxy", wrong: true},
		{from: "internal/store/driver", imports: "net/http/httptest", wrong: true},
		{from: "internal/dedup", imports: "go.uber.org/zap", wrong: true},
		{from: "internal/dedup", imports: "net/http", wrong: true},
		{from: "internal/dedup", imports: httpguts},
		{from: "internal/helpers", imports: "fmt", wrong: true},
		{from: "internal/metrics", imports: "flag", wrong: true},
		{from: "test/e2e", imports: "idemproxy/internal/dedup", test: true, wrong: true},
		{from: "bench", imports: "idemproxy/internal/proxy", wrong: true},
	} {
		if got := wrong(tc.from, tc.imports, tc.test); got != tc.wrong {
			t.Errorf("%s importing %s (test: %v): wrong is %v, want %v", tc.from, tc.imports, tc.test, got, tc.wrong)
		}
	}
}

// root is the repository's directory.
func root(t *testing.T) string {
	t.Helper()
	dir, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "go.mod")); err != nil {
		t.Fatal(err)
	}
	return dir
}
