package limits

import (
	"context"
	"errors"
	"io"
	"time"
)

const (
	// firstStep is the initial size, in bytes, of a body's buffer. More memory is reserved only
	// after that buffer is full.
	firstStep = 4 << 10
	// firstResponse is the initial reservation, in bytes, for a response of unknown length.
	firstResponse = 64 << 10
)

// Read reads body to EOF, growing the reservation as needed. It returns ErrFull if memory is not
// immediately available. The length argument is the declared length in bytes, or -1 if unknown.
func (r *Reservation) Read(body io.Reader, length int64) ([]byte, error) {
	return read(body, length, func(n int64) error {
		if !r.Grow(n) {
			return ErrFull
		}
		return nil
	})
}

// ReadResponse reads up to limit bytes of a response body, waiting for memory if necessary. If ctx
// is done or the deadline passes during that wait, it returns the bytes read so far and ErrFull.
//
// If the initial reservation is too small, ReadResponse reserves the full limit in one step. If
// reservations grew incrementally, concurrent responses could deadlock, each waiting for memory
// held by another.
func (r *Reservation) ReadResponse(ctx context.Context, deadline time.Time, body io.Reader, length, limit int64) ([]byte, error) {
	var used, reserved int64
	expected := length
	if expected < 0 || expected >= limit {
		expected = limit - 1
	}
	return read(io.LimitReader(body, limit), expected, func(n int64) error {
		used += n
		if used <= reserved {
			return nil
		}
		want := max(used, firstResponse)
		switch {
		case length >= 0 && length < limit:
			want = max(used, length+1)
		case reserved > 0:
			want = max(used, limit)
		}
		err := r.growBlocking(ctx, deadline, want-reserved)
		reserved = want
		return err
	})
}

// read reads body into a buffer that roughly doubles in size each time it fills up. It calls
// reserve before each allocation. Memory use is proportional to the bytes received, not to the
// length that the client declared.
func read(body io.Reader, length int64, reserve func(n int64) error) ([]byte, error) {
	var b []byte
	for {
		if len(b) == cap(b) {
			step := max(firstStep, cap(b))
			// If the declared end is near, grow just enough to reach it, plus one byte for
			// detecting EOF.
			if rest := length + 1 - int64(cap(b)); rest > 0 && rest <= int64(step+firstStep) {
				step = int(rest)
			}
			if err := reserve(int64(step)); err != nil {
				return b, err
			}
			b = append(make([]byte, 0, cap(b)+step), b...)
		}
		n, err := body.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		if errors.Is(err, io.EOF) {
			return b, nil
		}
		if err != nil {
			return b, err
		}
	}
}
