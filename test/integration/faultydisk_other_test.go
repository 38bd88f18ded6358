//go:build !linux

package integration

import (
	"testing"
)

// A faultyDisk is a stub, because disk fault injection requires Linux.
type faultyDisk struct{ dir string }

func newFaultyDisk(t *testing.T) *faultyDisk {
	t.Helper()
	t.Skip("disk fault injection requires Linux")
	return nil
}

func (*faultyDisk) fail()            {}
func (*faultyDisk) repair()          {}
func (*faultyDisk) dropCache(string) {}
