//go:build !linux

package stores

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

// A smallDisk is a directory on a disk that a test can fill. It is implemented only on Linux.
type smallDisk struct{ dir string }

func newSmallDisk(t *testing.T) *smallDisk {
	t.Helper()
	t.Skip("simulating a full disk requires Linux")
	return nil
}

func (*smallDisk) fill(*harness.Proxy) {}
func (*smallDisk) free(*harness.Proxy) {}
