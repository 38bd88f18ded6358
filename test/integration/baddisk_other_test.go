//go:build !linux

package integration

import (
	"testing"
)

// A badDisk is a folder on a disk that can be made to fail, on Linux.
type badDisk struct{ dir string }

func newBadDisk(t *testing.T) *badDisk {
	t.Helper()
	t.Skip("no disk to break on this system")
	return nil
}

func (*badDisk) fail()         {}
func (*badDisk) repair()       {}
func (*badDisk) forget(string) {}
