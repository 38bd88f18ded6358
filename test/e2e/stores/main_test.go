// Package stores tests behavior specific to the file, Redis, and PostgreSQL stores, including
// crashes and failovers.
package stores

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
