// Package keys tests how requests are identified: route matching, key derivation, fingerprints,
// client scopes, and quotas.
package keys

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
