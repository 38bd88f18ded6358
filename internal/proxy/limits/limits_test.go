package limits

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/metrics"
)

func of(requests int, bytes setting.Size) *Limits {
	return New(Config{MaxConcurrent: requests, MaxBufferedBytes: bytes}, metrics.New("test"))
}

func TestConfig(t *testing.T) {
	if faults := (Config{}).Validate(); len(faults) > 0 {
		t.Errorf("the defaults have faults: %v", faults)
	}
	if faults := (Config{MaxConcurrent: -1}).Validate(); len(faults) != 1 || faults[0].Path != "max_concurrent" {
		t.Errorf("faults %v", faults)
	}
}

func TestRequests(t *testing.T) {
	l := of(1, 10)
	first, second := l.Reserve(), l.Reserve()
	if !l.Admit() || l.Admit() {
		t.Error("one request may be served, and no second one")
	}
	end := first.BeginWaiting()
	if end == nil || !l.Admit() || second.BeginWaiting() != nil {
		t.Error("one may wait beside it, and no second one")
	}
	end()
	if l.Done(); l.Admit() {
		t.Error("the one that waited has no place")
	}
	l.SetConfig(Config{MaxConcurrent: 2, MaxBufferedBytes: 10})
	if !l.Admit() {
		t.Error("the limit was not raised")
	}
	if l.Done(); !second.Grow(6) || second.BeginWaiting() != nil {
		t.Error("a request with more than half of the memory may wait")
	}
}

// growing asks for n more bytes, and returns what became of it: "waiting", "granted" or "refused".
func growing(ctx context.Context, r *Reservation, n int64) func() string {
	done := make(chan error, 1)
	go func() { done <- r.growLater(ctx, time.Now().Add(time.Minute), n) }()
	synctest.Wait()
	state := "waiting"
	return func() string {
		synctest.Wait()
		select {
		case err := <-done:
			if state = "granted"; err != nil {
				state = "refused"
			}
		default:
		}
		return state
	}
}

func TestBytesAreGrantedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := of(0, 10)
		first, large, small, leaving := l.Reserve(), l.Reserve(), l.Reserve(), l.Reserve()
		if !first.Grow(8) || first.Grow(3) || small.HoldForStream(1) {
			t.Error("8 of 10 bytes are there, and then not 3, nor one for a stream")
		}
		if growing(t.Context(), &first, 3)() != "refused" {
			t.Error("11 of 10 bytes will never be there")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		left := growing(ctx, &leaving, 5)
		one, two := growing(t.Context(), &large, 9), growing(t.Context(), &small, 1)
		if other := l.Reserve(); other.Grow(1) {
			t.Error("one that asked later went before")
		}
		if time.Sleep(time.Second); left() != "refused" || one() != "waiting" || two() != "waiting" {
			t.Errorf("%s, %s, %s", left(), one(), two())
		}
		if first.Release(); one() != "granted" || two() != "granted" {
			t.Errorf("%s, %s", one(), two())
		}
	})
}

func TestBytesWhenTheLimitChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := of(0, 10)
		first, second, third := l.Reserve(), l.Reserve(), l.Reserve()
		first.Grow(8)
		one, two := growing(t.Context(), &second, 6), growing(t.Context(), &third, 6)
		if l.SetConfig(Config{MaxBufferedBytes: 14}); one() != "granted" || two() != "waiting" {
			t.Errorf("raised: %s, %s", one(), two())
		}
		l.SetConfig(Config{MaxBufferedBytes: 7}) // 14 are in use and stay so
		if first.Release(); two() != "waiting" {
			t.Errorf("lowered: %s", two())
		}
		if l.SetConfig(Config{MaxBufferedBytes: 5}); two() != "refused" {
			t.Errorf("lowered below what it needs: %s", two())
		}
		if second.Release(); l.reserved != 0 {
			t.Errorf("%d bytes are still in use", l.reserved)
		}
	})
}

func TestRead(t *testing.T) {
	const size = 100_000
	want := strings.Repeat("x", size)
	for _, length := range []int64{-1, size} {
		l := of(0, 1<<20)
		r := l.Reserve()
		if got, err := r.Read(iotest.HalfReader(strings.NewReader(want)), length); string(got) != want || err != nil {
			t.Errorf("length %d: %d bytes, %v", length, len(got), err)
		}
		if r.bytes < size || r.bytes > 2*size {
			t.Errorf("length %d: %d bytes are reserved", length, r.bytes)
		}
		r.Release()
		if got, err := r.ReadResponse(t.Context(), time.Now().Add(time.Minute), strings.NewReader(want), length, size+1); string(got) != want || err != nil {
			t.Errorf("response of length %d: %d bytes, %v", length, len(got), err)
		}
		r.Release()
		if got, _ := r.ReadResponse(t.Context(), time.Now().Add(time.Minute), strings.NewReader(want), length, 10); len(got) != 10 {
			t.Errorf("response of length %d: %d bytes, want 10", length, len(got))
		}
	}
	l := of(0, 20_000)
	r := l.Reserve()
	if got, err := r.Read(strings.NewReader(want), size); !errors.Is(err, ErrFull) || len(got) > 20_000 {
		t.Errorf("%d bytes, %v", len(got), err)
	}
	r.Release()
	// Who announces much and sends little has little.
	r.Read(io.MultiReader(bytes.NewReader(make([]byte, 10)), iotest.ErrReader(io.ErrUnexpectedEOF)), 1<<30)
	if r.bytes > firstStep {
		t.Errorf("%d bytes are reserved for 10", r.bytes)
	}
}
