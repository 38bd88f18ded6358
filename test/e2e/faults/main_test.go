// Package faults injects failures into clients, upstreams, store connections, and the
// proxy process, and checks that no request is executed twice.
package faults

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
