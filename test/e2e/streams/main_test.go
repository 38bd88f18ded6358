// Package streams tests streamed and large responses, including slow clients and
// retries that resume a response.
package streams

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
