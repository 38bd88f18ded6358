// Package reconcile tests how unknown outcomes are identified, and how a retry reconciles them by
// looking the operation up at the upstream.
package reconcile

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
