package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// A badDisk is a folder on a loop device that can be made to fail: then the disk takes nothing, and
// the system notices only when it is to sync what it has in memory.
type badDisk struct {
	t      *testing.T
	dir    string
	device int
}

func newBadDisk(t *testing.T) *badDisk {
	t.Helper()
	d := &badDisk{t: t, dir: t.TempDir()}
	image := filepath.Join(t.TempDir(), "image")
	for _, command := range [][]string{
		{"truncate", "--size=32M", image},
		{"mkfs.ext2", "-q", image},
		{"losetup", "--find", "--show", image},
	} {
		out, err := exec.Command(command[0], command[1:]...).Output()
		if err != nil {
			t.Skipf("no disk to break: %s: %v", command[0], err)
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
			t.Skipf("no disk to break: mount: %v", err)
		}
		t.Cleanup(func() {
			if err := syscall.Unmount(d.dir, syscall.MNT_DETACH); err != nil {
				t.Error(err)
			}
		})
	}
	return d
}

// fail takes all of the disk away but its first block.
func (d *badDisk) fail() { d.limit(4096) }

func (d *badDisk) repair() { d.limit(0) }

func (d *badDisk) limit(size uint64) {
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

// forget makes the system read a file from the disk again, even if it takes what it has in memory for
// written.
func (d *badDisk) forget(file string) {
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
