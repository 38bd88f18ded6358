package livefile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// If a partially written file fails to load, it is read again even if its modification time is
// unchanged. Some file systems store modification times with a resolution of only one second.
func TestHalfWrittenFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	write := func(text string, at int64) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(file, time.Time{}, time.Unix(at, 0)); err != nil {
			t.Fatal(err)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		write("first.", 1)
		afterRead := func() {}
		v, err := New(nil, func() (string, error) {
			b, err := os.ReadFile(file)
			afterRead()
			if !strings.HasSuffix(string(b), ".") {
				err = os.ErrInvalid
			}
			return string(b), err
		}, file)
		if err != nil {
			t.Fatal(err)
		}
		want := func(text string) {
			t.Helper()
			time.Sleep(checkInterval)
			if got := v.Get(); got != text {
				t.Errorf("got %q, want %q", got, text)
			}
		}
		write("sec", 2)
		want("first.")
		write("second.", 2)
		want("second.")
		write("third.", 3)
		afterRead = func() { write("third. And the rest.", 4) }
		want("third.")
		want("third. And the rest.")
	})
}
