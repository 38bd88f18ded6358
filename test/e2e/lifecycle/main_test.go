// Package lifecycle tests the life cycle of a key: execution, replay, waiting, expiry,
// redirects and rejections.
package lifecycle

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
