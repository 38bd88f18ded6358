package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// A faultyDisk is a file system backed by a loop device. A test can make the device fail. During a
// failure, writes still reach the page cache, and only fsync returns an error.
type faultyDisk struct {
	t      *testing.T
	dir    string
	device int
}

func newFaultyDisk(t *testing.T) *faultyDisk {
	t.Helper()
	d := &faultyDisk{t: t, dir: t.TempDir()}
	image := filepath.Join(t.TempDir(), "image")
	for _, command := range [][]string{
		{"truncate", "--size=32M", image},
		{"mkfs.ext2", "-q", image},
		{"losetup", "--find", "--show", image},
	} {
		out, err := exec.Command(command[0], command[1:]...).Output()
		if err != nil {
			t.Skipf("cannot create a loop device: %s: %v", command[0], err)
		}
		if command[0] != "losetup" {
			continue
		}
		device := string(out[:len(out)-1])
		if d.device, err = unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = unix.IoctlSetInt(d.device, unix.LOOP_CLR_FD, 0)
			_ = unix.Close(d.device)
		})
		if err := syscall.Mount(device, d.dir, "ext2", 0, ""); err != nil {
			t.Skipf("cannot mount the loop device: %v", err)
		}
		t.Cleanup(func() {
			if err := syscall.Unmount(d.dir, syscall.MNT_DETACH); err != nil {
				t.Error(err)
			}
		})
	}
	return d
}

// fail shrinks the device to its first block, so that I/O beyond that block fails.
func (d *faultyDisk) fail() { d.limit(4096) }

func (d *faultyDisk) repair() { d.limit(0) }

func (d *faultyDisk) limit(size uint64) {
	d.t.Helper()
	info, err := unix.IoctlLoopGetStatus64(d.device)
	if err == nil {
		info.Sizelimit = size
		err = unix.IoctlLoopSetStatus64(d.device, info)
	}
	if err != nil {
		d.t.Fatal(err)
	}
}

// dropCache evicts file from the page cache. After a failed write, the cache may hold data that is
// marked as clean but never reached the disk.
func (d *faultyDisk) dropCache(file string) {
	d.t.Helper()
	f, err := os.Open(filepath.Join(d.dir, file))
	if err == nil {
		defer f.Close()
		err = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	}
	if err != nil {
		d.t.Fatal(err)
	}
}
