package filestore_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"idemproxy/internal/store/driver"
)

func TestFullDisk(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=2m"); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	testFullDisk(t, filepath.Join(dir, "idemproxy.db"), func() {
		must(t, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size=64m"))
	})
}

// A file opens even if the disk is too full to delete its expired entries, and reports the full
// disk.
func TestOpenOnFullDisk(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=16m"); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	path := filepath.Join(dir, "idemproxy.db")
	live, expired := expireAlternately(t, path, 1000, 1000)
	var disk syscall.Statfs_t
	must(t, syscall.Statfs(dir, &disk))
	must(t, os.WriteFile(filepath.Join(dir, "filler"), make([]byte, disk.Bavail*uint64(disk.Bsize)-100<<10), 0o600))
	s := open(t, path, 0)
	if u := usage(t, s, "disk"); u.Ratio() < 0.8 {
		t.Errorf("got usage %+v, want at least 80%%", u)
	}
	for _, id := range live {
		wantRecord(t, s, id, string(make([]byte, 1000)))
	}
	if e, err := s.Get(t.Context(), expired[0]); err != nil || e.State != driver.Free {
		t.Errorf("got state %d, %v; want a free ID", e.State, err)
	}
}
