package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestNoHiddenBehavior bans init functions, and reading os.Args under internal/.
func TestNoHiddenBehavior(t *testing.T) {
	for _, file := range repositoryFiles(t) {
		if !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") {
			continue
		}
		fset := token.NewFileSet()
		tree, err := parser.ParseFile(fset, filepath.Join(root(t), file), nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Error(err)
			continue
		}
		if ast.IsGenerated(tree) {
			continue
		}
		line := func(p token.Pos) int { return fset.Position(p).Line }
		ast.Inspect(tree, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				if n.Name.Name == "init" && n.Recv == nil {
					t.Errorf("%s:%d: init functions are not allowed; do the setup in cmd", file, line(n.Pos()))
				}
			case *ast.SelectorExpr:
				if x, ok := n.X.(*ast.Ident); ok && x.Name == "os" && n.Sel.Name == "Args" && strings.HasPrefix(file, "internal/") {
					t.Errorf("%s:%d: os.Args is only allowed in cmd", file, line(n.Pos()))
				}
			}
			return true
		})
	}
}

// repositoryFiles returns the paths of the repository's files relative to its root,
// excluding build output and caches.
func repositoryFiles(t *testing.T) []string {
	t.Helper()
	skip := []string{".git", ".cache", "bin", "dist", "node_modules"}
	dir := root(t)
	var files []string
	err := filepath.WalkDir(dir, func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains(skip, d.Name()):
			return filepath.SkipDir
		case d.Type().IsRegular():
			rel, err := filepath.Rel(dir, p)
			files = append(files, filepath.ToSlash(rel))
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
