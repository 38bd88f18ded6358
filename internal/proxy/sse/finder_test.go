package sse

import (
	"math/rand/v2"
	"testing"
)

// TestFinderSkipsNoMatch compares random chunks with single bytes, in which Scan can skip nothing.
func TestFinderSkipsNoMatch(t *testing.T) {
	pieces := []string{"\n", "\n", "\r", "\r\n", "\n\n", "id: 1", "id:1", "id: 12", "id: 2", "id", "data: 1", "1", "\uFEFF"}
	for seed := range uint64(20000) {
		random := rand.New(rand.NewPCG(seed, 0))
		var stream []byte
		for range random.IntN(30) {
			stream = append(stream, pieces[random.IntN(len(pieces))]...)
		}
		id := []string{"1", "12", "d"}[random.IntN(3)]

		// find returns the offset after the first byte of the event's last line break, or -1.
		find := func(maxChunk int) int {
			finder := Finder{ID: id}
			for start := 0; start < len(stream); {
				end := min(len(stream), start+1+random.IntN(maxChunk))
				if offset, found := finder.Scan(stream[start:end]); found {
					if offset >= 2 && string(stream[start+offset-2:start+offset]) == "\r\n" {
						offset--
					}
					return start + offset
				}
				start = end
			}
			return -1
		}
		if got, want := find(80), find(1); got != want {
			t.Fatalf("seed %d: found %q in %q at %d, want %d", seed, id, stream, got, want)
		}
	}
}
