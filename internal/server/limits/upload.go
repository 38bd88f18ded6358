package limits

import "io"

// An upload is a request body above uploadSize bytes. A few of them could fill the buffer, so they
// yield to everything else: an upload grows only while at most half of the buffer is in use, and
// streams and waiting requests take their own halves from what the uploads leave. A single upload
// may use the whole buffer, so that any valid max_request_body can be reached.
const uploadSize = 1 << 20

// isUpload reports whether a buffer of the given capacity is that of an upload. A buffer has one
// more byte than its body, for detecting EOF.
func isUpload(capacity int64) bool { return capacity > uploadSize+1 }

// ReadRequest is like Read, for a request body that has at most limit bytes. If the declared length
// is that of an upload which doesn't fit, it returns ErrFull without reading the rest.
func (r *Reservation) ReadRequest(body io.Reader, length, limit int64) ([]byte, error) {
	expected := length
	if length < 0 {
		expected = limit
	}
	return read(body, expected, func(n int64) error {
		if !r.acquire(r.requestGrowth(n, length)) {
			return ErrFull
		}
		return nil
	})
}

// GrowForRequest is like Grow, for a request body with the given declared length, which is -1 if
// it is unknown.
func (r *Reservation) GrowForRequest(n, length int64) bool {
	return r.tryGrow(r.requestGrowth(n, length))
}

func (r *Reservation) requestGrowth(n, length int64) growth {
	if length <= uploadSize && !isUpload(r.bytes+n) {
		return growth{n: n}
	}
	return growth{n: n, within: uploadHalf, later: max(0, length-r.bytes-n)}
}

// setUpload sets the part of r that counts toward the uploads. limits.mu must be held.
func (r *Reservation) setUpload(n int64) {
	r.limits.uploads += n - r.upload
	r.upload = n
}

// halfForOthers returns half of the buffer that the uploads leave. l.mu must be held.
func (l *Limits) halfForOthers() int64 {
	return max(0, int64(l.config.MaxBufferedBytes)-l.uploads) / 2
}
