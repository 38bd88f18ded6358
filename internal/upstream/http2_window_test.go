package upstream

import (
	"bytes"
	"io"
	"net/http"
	"sync/atomic"
	"testing"

	h2 "golang.org/x/net/http2"

	"idemproxy/test/support/testenv"
)

// The server's progress while the client is not reading shows the size of the window.
func TestHTTP2WindowGrowsWithinBudget(t *testing.T) {
	const chunk, share = 16 << 10, 512 << 10
	counters := make(chan *atomic.Int64, 1)
	handle := func(w http.ResponseWriter, _ *http.Request) {
		written := new(atomic.Int64)
		for counters <- written; ; written.Add(chunk) {
			if _, err := w.Write(make([]byte, chunk)); err != nil {
				return
			}
		}
	}
	budget, original := &windowBudget{size: 8 * share}, windows
	windows = func() *windowBudget { return budget }
	t.Cleanup(func() { windows = original })
	forEachHTTP2(t, handle, func(t *testing.T, u *Upstream, _ *atomic.Int32) {
		for i := range 10 {
			res, err := u.Unguarded.RoundTrip(call(t, u, "/download", "x"))
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			written := <-counters
			const read = 2 * share
			if _, err := io.CopyN(io.Discard, res.Body, read); err != nil {
				t.Fatal(err)
			}
			window := int64(minWindow)
			if i < 8 {
				window += share
			}
			testenv.Eventually(t, "the server fills the window; windowConn (http2_window.go) relies on net/http ending a Write with each WINDOW_UPDATE", func() bool { return written.Load() >= read+window-chunk })
			if got := written.Load() - read; got > window+chunk {
				t.Errorf("response %d: %d bytes are unread, want at most %d; windowConn (http2_window.go) relies on net/http sending its SETTINGS in its first Write", i, got, window)
			}
		}
	})
	if used := budget.used.Load(); used != 0 {
		t.Errorf("%d bytes of the budget are still in use", used)
	}
}

// An upload that looks like a WINDOW_UPDATE frame is not mistaken for one, however the writes are
// split.
func TestWindowConnFollowsFrames(t *testing.T) {
	var update, all bytes.Buffer
	h2.NewFramer(&update, nil).WriteWindowUpdate(1, 5)
	framer := h2.NewFramer(&all, nil)
	framer.WriteData(1, false, update.Bytes())
	framer.WriteSettingsAck()
	framer.WriteWindowUpdate(0, 5)
	framer.WriteWindowUpdate(1, 5)
	for i := 1; i < all.Len(); i++ {
		var c windowConn
		if c.endsWithStreamUpdate(all.Bytes()[:i]) || !c.endsWithStreamUpdate(all.Bytes()[i:]) {
			t.Errorf("wrong result for a split after %d bytes", i)
		}
	}
}
