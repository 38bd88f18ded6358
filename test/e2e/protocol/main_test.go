// Package protocol tests that HTTP/1.1, HTTP/2, gRPC, and TLS traffic is forwarded and replayed
// unchanged.
package protocol

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
