// Package integration tests idemproxy together with third-party programs such as nginx, HAProxy,
// PgBouncer, and curl. Run the tests with "make test SUITE=integration".
package integration

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
