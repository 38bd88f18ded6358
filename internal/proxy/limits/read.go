package limits

import (
	"context"
	"errors"
	"io"
	"time"
)

const (
	// firstStep is how much of a body is read before more memory is reserved.
	firstStep = 4 << 10
	// firstResponse is what a response of unknown length reserves at first.
	firstResponse = 64 << 10
)

// Read reads a body to its end. It returns driver.ErrFull when there is no memory for it now. The
// length is -1 if it is not known.
func (r *Reservation) Read(body io.Reader, length int64) ([]byte, error) {
	return read(body, length, func(n int64) error {
		if !r.Grow(n) {
			return ErrFull
		}
		return nil
	})
}

// ReadResponse reads a response's body, up to limit bytes, and waits for memory until ctx ends or the
// deadline comes. With driver.ErrFull it returns what it has read.
//
// If the first reservation is too small it reserves the limit at once: many responses that each
// wait for a little more could wait for each other.
func (r *Reservation) ReadResponse(ctx context.Context, deadline time.Time, body io.Reader, length, limit int64) ([]byte, error) {
	var used, reserved int64
	most := length
	if most < 0 || most >= limit {
		most = limit - 1
	}
	return read(io.LimitReader(body, limit), most, func(n int64) error {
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
		err := r.growLater(ctx, deadline, want-reserved)
		reserved = want
		return err
	})
}

// read reads in steps of at most what has come already, and reserves each step first: a client
// that announces much and sends little gets little.
func read(body io.Reader, length int64, reserve func(n int64) error) ([]byte, error) {
	var b []byte
	for {
		if len(b) == cap(b) {
			step := max(firstStep, cap(b))
			if rest := length + 1 - int64(cap(b)); rest > 0 && rest <= int64(step+firstStep) { // one more byte shows the end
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
