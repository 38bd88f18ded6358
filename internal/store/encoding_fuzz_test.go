package store

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
)

// allEncodings returns an encoding for each combination of the encryption settings.
func allEncodings(t testing.TB) (all []*encoded) {
	t.Helper()
	keys := []EncryptionKey{{ID: "a", Key: setting.Secret(strings.Repeat("ab", 32))}}
	for _, encryption := range []EncryptionConfig{{}, {Keys: keys}, {Keys: keys, AcceptPlain: true}} {
		c, err := newEncoded(Config{Encryption: encryption})
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, c)
	}
	return all
}

// checkRoundTrip writes data with every encoding and reads it with every compatible one.
func checkRoundTrip(t *testing.T, encodings []*encoded, data []byte) {
	t.Helper()
	for i, writer := range encodings {
		// arbitrary stored bytes must not cause a panic
		_, _ = writer.decode("id", data, maxDecompressed)
		stored := writer.encode("id", driver.Recorded, data)
		if len(writer.ring) > 0 && len(stored) < len(data) {
			t.Fatalf("writer %d compressed %d bytes to %d before it encrypted them", i, len(data), len(stored))
		}
		for j, reader := range encodings {
			if len(writer.ring) > len(reader.ring) || len(writer.ring) == 0 && !reader.acceptPlain {
				continue
			}
			if got, err := reader.decode("id", stored, maxDecompressed); err != nil || !bytes.Equal(got, data) {
				t.Fatalf("writer %d, reader %d: wrote %d bytes, read %d: %v", i, j, len(data), len(got), err)
			}
		}
	}
}

func FuzzEncodingRoundTrip(f *testing.F) {
	encodings := allEncodings(f)
	for _, prefix := range []string{"", "IDR", "IDZ1", "IDE1", "IDE1\xff", escapedMagic, splitMagic, string(encodings[0].encode("id", driver.Recorded, make([]byte, 1000)))} {
		for _, zeros := range []uint16{0, 150, 255, 256, 1024, 65535} {
			f.Add([]byte(prefix), zeros)
		}
	}
	f.Fuzz(func(t *testing.T, prefix []byte, zeros uint16) {
		checkRoundTrip(t, encodings, append(bytes.Clone(prefix), make([]byte, zeros)...))
	})
}

func TestRoundTripAboveTheSizeLimit(t *testing.T) {
	checkRoundTrip(t, allEncodings(t), append([]byte(compressedMagic), make([]byte, 12<<20)...))
}

// Nothing limits the memory for a frame that does not declare its content size.
func TestFrameWithoutContentSizeIsUnreadable(t *testing.T) {
	w, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(1<<20))
	if err != nil {
		t.Fatal(err)
	}
	c := allEncodings(t)[0]
	frame := w.EncodeAll(make([]byte, 200), []byte(compressedMagic)) // by default, a small frame omits the size
	if got, err := c.decode("id", frame, maxDecompressed); !errors.Is(err, driver.ErrUnreadable) {
		t.Errorf("read %d bytes with error %v, want ErrUnreadable", len(got), err)
	}
}
