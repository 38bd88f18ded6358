// Package archtest contains tests that enforce the repository's structural rules. They restrict
// each package's imports, ban hidden behavior, and require a test for every documented guarantee.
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

// A row lists the permitted imports of one package. Its fields are space-separated lists.
type row struct {
	imports string // allowed packages, relative to internal/
	tests   string // additional packages allowed in tests
	forbids string // forbidden external packages, including their subpackages
}

const (
	commandLine = "flag github.com/spf13"
	noHTTP      = "net/http " + commandLine
)

// rows returns a row for every package that is under internal/ or imports from it. A package may
// import only from lower layers, never from its own layer. For example, no store imports another
// store.
func rows() map[string]row {
	const cmd = "cmd/idemproxy/internal/"
	const core = "dedup dedup/policy store/driver metrics "
	storeRow := row{imports: "store/batch store/driver", tests: "test/storetest", forbids: noHTTP}
	return map[string]row{
		"cmd/idemproxy":              {imports: cmd + "cli " + cmd + "daemon " + cmd + "keys " + cmd + "sampleapi config dedup/census dedup/policy proxy proxy/keysettings proxy/migrate proxy/router store store/driver store/marker store/pgstore"},
		cmd + "cli":                  {imports: "config proxy/control"},
		cmd + "daemon":               {imports: cmd + "cli config dedup/census dedup/keyadmin dedup/policy metrics proxy proxy/control proxy/health proxy/keysettings proxy/migrate proxy/task store store/driver store/marker store/memstore", tests: "store/redisstore"},
		cmd + "keys":                 {imports: cmd + "cli config dedup dedup/keyadmin dedup/policy store store/driver", tests: "proxy/control store/memstore"},
		cmd + "sampleapi":            {forbids: commandLine},
		"internal/config":            {imports: "proxy proxy/control proxy/health proxy/limits proxy/migrate proxy/problem proxy/router proxy/tracing proxy/upstream store store/driver dedup/policy", forbids: "flag github.com/spf13/cobra"},
		"internal/budget":            {forbids: noHTTP},
		"internal/config/setting":    {forbids: noHTTP},
		"internal/proxy":             {imports: core + "proxy/admission proxy/bearer proxy/chained proxy/forward proxy/health proxy/limits proxy/listener proxy/livefile proxy/migrate proxy/pause proxy/problem proxy/reconcile proxy/recorder proxy/replayauth proxy/resend proxy/router proxy/sse proxy/task proxy/tracing proxy/upstream proxy/validation", tests: "store/memstore", forbids: commandLine},
		"internal/proxy/admission":   {imports: "proxy/limits proxy/listener proxy/pause proxy/upstream dedup dedup/policy", forbids: commandLine},
		"internal/proxy/chained":     {imports: "proxy/problem proxy/router dedup dedup/policy store/driver", forbids: commandLine},
		"internal/proxy/forward":     {imports: "proxy/router proxy/upstream dedup/policy", forbids: commandLine},
		"internal/proxy/replayauth":  {imports: "proxy/forward proxy/limits proxy/router proxy/upstream dedup/policy", forbids: commandLine},
		"internal/proxy/validation":  {imports: "proxy/router dedup dedup/policy", forbids: commandLine},
		"internal/proxy/resend":      {imports: core + "proxy/health proxy/task", tests: "store/memstore", forbids: noHTTP},
		"internal/proxy/bearer":      {imports: "proxy/livefile proxy/upstream dedup/policy metrics", forbids: commandLine},
		"internal/proxy/control":     {imports: core + "proxy/health proxy/livefile dedup/keyadmin store/marker", tests: "store/memstore", forbids: commandLine},
		"internal/proxy/health":      {imports: "proxy/pause proxy/task store/driver metrics", tests: "dedup store/memstore", forbids: commandLine},
		"internal/proxy/keysettings": {imports: "proxy/router dedup/policy store/driver", tests: "store/memstore", forbids: noHTTP},
		"internal/proxy/listener":    {imports: "proxy/limits proxy/livefile proxy/task proxy/upstream", forbids: commandLine},
		"internal/proxy/migrate":     {imports: "proxy/health proxy/keysettings dedup dedup/policy store/driver", tests: "store/memstore", forbids: noHTTP},
		"internal/proxy/pause":       {imports: "proxy/task proxy/upstream", forbids: noHTTP},
		"internal/proxy/reconcile":   {imports: core + "proxy/health proxy/limits proxy/recorder proxy/task proxy/upstream", tests: "store/memstore", forbids: commandLine},
		"internal/proxy/problem":     {imports: "proxy/livefile dedup/policy store/driver", tests: "metrics", forbids: commandLine},
		"internal/proxy/recorder":    {imports: "proxy/limits proxy/task dedup dedup/policy store/driver", tests: "metrics store/memstore", forbids: commandLine},
		"internal/proxy/router":      {imports: "dedup/policy", forbids: commandLine},
		"internal/proxy/sse":         {forbids: commandLine},
		"internal/proxy/task":        {forbids: noHTTP},
		"internal/proxy/tracing":     {imports: "dedup/policy", forbids: commandLine},
		"internal/proxy/limits":      {imports: "metrics", forbids: noHTTP},
		"internal/proxy/livefile":    {forbids: noHTTP},
		"internal/proxy/upstream":    {imports: "proxy/livefile proxy/task dedup/policy", forbids: commandLine},
		"internal/store":             {imports: "store/driver store/filestore store/memstore store/pgstore store/redisstore metrics", tests: "test/storetest dedup", forbids: noHTTP},
		"internal/store/batch":       {forbids: noHTTP},
		"internal/store/driver":      {forbids: noHTTP},
		"internal/store/filestore":   storeRow,
		"internal/store/marker":      {imports: "store/driver", tests: "store/memstore", forbids: noHTTP},
		"internal/store/memstore":    storeRow,
		"internal/store/pgstore":     storeRow,
		"internal/store/redisstore":  storeRow,
		// In addition to the packages in forbids, isForbidden bans all third-party packages except
		// httpguts from dedup.
		"internal/dedup":          {imports: "dedup/policy store/driver", tests: "dedup/keyadmin store/memstore", forbids: "flag net/http"},
		"internal/dedup/census":   {imports: "dedup store/driver", tests: "dedup/policy store/memstore", forbids: noHTTP},
		"internal/dedup/keyadmin": {imports: "dedup dedup/policy store/driver store/marker", tests: "store/memstore", forbids: noHTTP},
		"internal/dedup/policy":   {imports: "store/driver", tests: "dedup", forbids: noHTTP},
		"internal/metrics":        {forbids: commandLine},
		"internal/archtest":       {},
		"test/storetest":          {imports: "store/driver", forbids: noHTTP},
	}
}

// httpguts validates header names and values. It is the only third-party package that dedup may import.
const httpguts = "golang.org/x/net/http/httpguts"

// isForbidden reports whether the package named by from is forbidden to import the package named by
// imports. If test is true, it applies the rules for test files.
func isForbidden(from, imports string, test bool) bool {
	r, known := rows()[from]
	if !known && strings.HasPrefix(from, "internal/") {
		return true // every new package must be listed explicitly in rows
	}
	if imports == module+"test/e2e/harness" {
		return !strings.HasPrefix(from, "test/")
	}
	if imports == module+"test/testenv" {
		return !test && !strings.HasPrefix(from, "test/") && from != "bench"
	}
	if local, ok := strings.CutPrefix(imports, module); ok {
		allowed := strings.Fields(r.imports)
		if known {
			allowed = append(allowed, "config/setting", "budget") // leaf packages that every layer uses
		}
		if test {
			allowed = append(allowed, strings.Fields(r.tests)...)
		}
		return local != from && !slices.Contains(allowed, strings.TrimPrefix(local, "internal/"))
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
			if isForbidden(from, imports, false) {
				t.Errorf("%s must not import %s", from, imports)
			}
		}
		for _, imports := range slices.Concat(p.TestImports, p.XTestImports) {
			if isForbidden(from, imports, true) {
				t.Errorf("the tests of %s must not import %s", from, imports)
			}
		}
	}
	if found < len(rows()) {
		t.Errorf("go list returned %d packages, want at least %d (one per row)", found, len(rows()))
	}
}

func TestIsForbidden(t *testing.T) {
	for _, tc := range []struct {
		from, imports string
		test, want    bool
	}{
		{from: "cmd/idemproxy", imports: "idemproxy/internal/config"},
		{from: "internal/store/redisstore", imports: "idemproxy/internal/store/pgstore", want: true},
		{from: "internal/store/redisstore", imports: "idemproxy/internal/store/memstore", test: true, want: true},
		{from: "internal/store/redisstore", imports: "idemproxy/test/storetest", test: true},
		{from: "internal/proxy", imports: "idemproxy/internal/store", want: true},
		{from: "internal/proxy", imports: "idemproxy/internal/proxy/control", want: true},
		{from: "internal/proxy/upstream", imports: "idemproxy/internal/proxy/limits", want: true},
		{from: "internal/store", imports: "idemproxy/internal/proxy", want: true},
		{from: "internal/store/driver", imports: "net/http/httptest", want: true},
		{from: "internal/dedup", imports: "go.uber.org/zap", want: true},
		{from: "internal/dedup", imports: "net/http", want: true},
		{from: "internal/dedup", imports: httpguts},
		{from: "internal/helpers", imports: "fmt", want: true},
		{from: "internal/metrics", imports: "flag", want: true},
		{from: "test/e2e", imports: "idemproxy/internal/dedup", test: true, want: true},
		{from: "internal/store/pgstore", imports: "idemproxy/test/testenv", test: true},
		{from: "internal/store/pgstore", imports: "idemproxy/test/testenv", want: true},
		{from: "bench", imports: "idemproxy/internal/proxy", want: true},
	} {
		if got := isForbidden(tc.from, tc.imports, tc.test); got != tc.want {
			t.Errorf("isForbidden(%q, %q, %v) = %v, want %v", tc.from, tc.imports, tc.test, got, tc.want)
		}
	}
}

// root returns the repository's root directory.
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
