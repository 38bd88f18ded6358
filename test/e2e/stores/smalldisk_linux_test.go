package stores

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"idemproxy/test/e2e/harness"
)

// A smallDisk is a directory on a disk that a test can fill. If mounting is permitted, the disk is
// a small tmpfs. If not, a file size limit on the proxy process simulates a full disk.
type smallDisk struct {
	t       *testing.T
	dir     string
	mounted bool
}

func newSmallDisk(t *testing.T) *smallDisk {
	t.Helper()
	d := &smallDisk{t: t, dir: t.TempDir()}
	if err := syscall.Mount("tmpfs", d.dir, "tmpfs", 0, "size=4m"); err != nil {
		t.Logf("cannot mount a tmpfs (%v); limiting the file size instead", err)
		return d
	}
	d.mounted = true
	t.Cleanup(func() {
		if err := syscall.Unmount(d.dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return d
}

func (d *smallDisk) ballast() string { return filepath.Join(d.dir, "ballast") }

// fill makes the disk appear full to p.
func (d *smallDisk) fill(p *harness.Proxy) {
	d.t.Helper()
	if !d.mounted {
		d.limit(p, 256<<10)
		return
	}
	f, err := os.Create(d.ballast())
	if err != nil {
		d.t.Fatal(err)
	}
	defer f.Close()
	for err == nil {
		_, err = f.Write(make([]byte, 4096))
	}
}

// free undoes fill.
func (d *smallDisk) free(p *harness.Proxy) {
	d.t.Helper()
	if !d.mounted {
		d.limit(p, unix.RLIM_INFINITY)
	} else if err := os.Remove(d.ballast()); err != nil {
		d.t.Fatal(err)
	}
}

func (d *smallDisk) limit(p *harness.Proxy, size uint64) {
	d.t.Helper()
	if err := unix.Prlimit(p.Cmd.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: size, Max: unix.RLIM_INFINITY}, nil); err != nil {
		d.t.Fatal(err)
	}
}
