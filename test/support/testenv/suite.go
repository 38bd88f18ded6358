package testenv

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// suitesVariable enables the suites that a plain `go test ./...` skips. scripts/test.sh sets it for
// every package that it runs, and .ci/run for everything, so a suite that is named never skips
// itself.
const suitesVariable = "TEST_SUITES"

// suitesEnabled also reports true if the caller has selected tests or benchmarks, as an editor
// does.
func suitesEnabled() bool {
	isSet := func(name string) bool { return flag.Lookup(name).Value.String() != "" }
	return os.Getenv(suitesVariable) == "true" || isSet("test.run") || isSet("test.bench")
}

// ExitUnlessSuite is called by the TestMain of a package that `make test` leaves out. In a plain
// `go test`, it prints the command that runs the package's tests, and exits without running any.
func ExitUnlessSuite(m *testing.M) {
	flag.Parse()
	if suitesEnabled() {
		return
	}
	dir, _ := os.Getwd()
	root, _ := Repository()
	suite, _ := filepath.Rel(root, dir)
	fmt.Printf("SKIP: these tests run with make test SUITE=%s\n", filepath.ToSlash(suite))
	_ = flag.Set("test.run", "^$") // the go command then reports "no tests to run"
	os.Exit(m.Run())
}

// SkipUnlessSuite is like [ExitUnlessSuite], for one test that belongs to the named suite.
func SkipUnlessSuite(t testing.TB, suite string) {
	t.Helper()
	if !suitesEnabled() {
		t.Skip("runs with make test SUITE=" + suite)
	}
}
