// Package smoke has the end-to-end tests that `make test` runs: claims, replays, conflicts, and
// unknown outcomes on each store, instances that share a store, the stores that released versions
// wrote, and the files in configs/like. Keep it quick; all other end-to-end tests run with
// `make test SUITE=e2e`.
package smoke

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.MainWithoutSuite(m) }
