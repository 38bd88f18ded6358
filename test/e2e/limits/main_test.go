// Package limits tests the limits on memory, connections, and concurrent requests.
package limits

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
