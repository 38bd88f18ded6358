// Package compat tests that this version and the previous release can share a store, and that each
// reads all of the other's keys.
//
// Run the tests with `make test SUITE=compat`, which builds that release from the git history and
// passes its path in TEST_OLD_PROGRAM.
package compat

import (
	"fmt"
	"os"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) {
	if oldBinary() == "" {
		fmt.Println("skipping the compatibility tests because TEST_OLD_PROGRAM is not set; run make test SUITE=compat")
		return
	}
	harness.Main(m)
}

func oldBinary() string { return os.Getenv("TEST_OLD_PROGRAM") }
func newBinary() string { return harness.Suite.Binary }

// start runs the given binary with cfg.
func start(t *testing.T, binary string, cfg harness.Config) *harness.ControlledProxy {
	t.Helper()
	cfg.Binary = binary
	return harness.StartWithControl(t, cfg)
}
