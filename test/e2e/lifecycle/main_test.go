// Package lifecycle tests the lifecycle of a key: execution, replay, waiting, expiry, redirects,
// and rejections.
package lifecycle

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
