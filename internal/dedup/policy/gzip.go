package policy

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"io"
	"strings"
	"sync"
)

// maxDecompressed limits the size to which a response is decompressed for a condition.
const maxDecompressed = 1 << 20

func contentEncoding(header Header) string {
	return strings.ToLower(strings.Join(header["Content-Encoding"], ","))
}

func isGzip(header Header) bool {
	encoding := contentEncoding(header)
	return encoding == "gzip" || encoding == "x-gzip"
}

// decompress returns a response's body without its content encoding. It returns nil if the encoding
// is not supported, or the body is corrupt or expands to more than limit bytes.
func decompress(header Header, body []byte, limit int64) []byte {
	switch encoding := contentEncoding(header); {
	case encoding == "", encoding == "identity", len(body) == 0:
		return body
	case isGzip(header):
		return gunzip(body, min(limit, gzipSize(body)))
	default:
		return nil
	}
}

// gzipSize returns the size that a gzip member declares for its contents (RFC 1952, section 2.3.1).
// A member that expands to more is corrupt, or exceeds 4 GiB.
func gzipSize(compressed []byte) int64 {
	if len(compressed) < 4 {
		return 0
	}
	return int64(binary.LittleEndian.Uint32(compressed[len(compressed)-4:]))
}

// A gzipReader is reused, because its window and tables take about 40 KiB.
type gzipReader struct {
	gzip.Reader
	input bytes.Reader
}

var gzipReaders = sync.Pool{New: func() any { return new(gzipReader) }}

// gunzip returns the contents of a single gzip member, or nil if they are larger than limit,
// corrupt, or followed by more data. Clients disagree about whether to read a second member.
func gunzip(compressed []byte, limit int64) []byte {
	z := gzipReaders.Get().(*gzipReader)
	defer func() {
		z.input.Reset(nil) // the pool must not keep the body alive
		gzipReaders.Put(z)
	}()
	z.input.Reset(compressed)
	if err := z.Reset(&z.input); err != nil {
		return nil
	}
	z.Multistream(false)

	plain, err := io.ReadAll(io.LimitReader(z, limit+1))
	if err != nil || int64(len(plain)) > limit || z.input.Len() > 0 {
		return nil
	}
	return plain
}

// maxExpansion limits the work that a small gzip body can cause. Real JSON expands about tenfold.
const maxExpansion = 100

// ExpandedSize returns the size, in bytes, up to which Operation decompresses a gzip body.
func (r *Rule) ExpandedSize(body []byte) int64 {
	return min(gzipSize(body), maxExpansion*int64(len(body)), int64(r.MaxRequestBody))
}

// MayDecompress reports whether Operation may decompress the body of a request with the given
// header.
func (r *Rule) MayDecompress(header Header) bool {
	return isGzip(header) && (r.KeyInBody() || r.identityInXML())
}
