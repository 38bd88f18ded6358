package limits

import (
	"errors"
	"strings"
	"testing"

	"idemproxy/internal/setting"
)

func readUpload(r *Reservation, size int64) error {
	_, err := r.ReadRequest(strings.NewReader(strings.Repeat("x", int(size))), size, size)
	return err
}

func TestWaitingUploadsLeaveRoomForOtherWaiters(t *testing.T) {
	l := newLimits(0, 8*setting.MiB)
	upload, payment := l.Reserve(), l.Reserve()
	if err := readUpload(&upload, 4<<20-1); err != nil {
		t.Fatal(err)
	}
	if upload.BeginWaiting(ForOriginal) == nil {
		t.Error("an upload that fills its share may not wait")
	}
	if !payment.Grow(1<<20) || payment.BeginWaiting(ForOriginal) == nil {
		t.Error("a smaller request may not wait beside the upload")
	}
}

func TestUploadsShareIsFreed(t *testing.T) {
	l := newLimits(0, 8*setting.MiB)
	first, second := l.Reserve(), l.Reserve()
	if err := readUpload(&first, 3<<20); err != nil {
		t.Fatal(err)
	}
	detached := first.Detach()
	first.Free()
	if err := readUpload(&second, 2<<20); !errors.Is(err, ErrFull) || second.bytes > 0 {
		t.Errorf("got %v after reserving %d bytes, want ErrFull before any", err, second.bytes)
	}

	detached.Free()
	if err := readUpload(&second, 7<<20); err != nil {
		t.Errorf("a single upload got %v", err)
	}
	second.Free()
	if l.uploads != 0 || l.reserved != 0 {
		t.Errorf("%d bytes are still reserved, and %d for uploads", l.reserved, l.uploads)
	}
}
