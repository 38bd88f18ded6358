package listener

import (
	"bytes"
	"slices"
	"testing"

	"golang.org/x/net/http2"
)

func TestPacerCountsOnlyNewStreams(t *testing.T) {
	sent := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(sent, nil)
	_ = framer.WriteSettingsAck()
	_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte("request")})
	_ = framer.WriteData(1, false, bytes.Repeat([]byte{byte(http2.FrameHeaders)}, 300))
	_ = framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte("trailers"), EndStream: true})
	for _, size := range []int{1, 7, sent.Len()} {
		var p pacer
		for part := range slices.Chunk(sent.Bytes(), size) {
			p.scan(part)
		}
		if got := p.starting.Load(); got != 1 {
			t.Errorf("reads of %d bytes: got %d requests, want 1", size, got)
		}
	}
}
