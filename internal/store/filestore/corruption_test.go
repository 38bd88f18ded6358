package filestore_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/filestore"
	"idemproxy/test/support/testenv"
)

// A corrupt entry is never treated as a free ID. If the corruption makes the ID unrecoverable, Open
// fails.
func TestCorruptFile(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	s := open(t, path, 0)
	id := put(t, s, []byte("the response"))
	must(t, s.Close())
	intact, err := os.ReadFile(path)
	must(t, err)
	corruptions := map[string]func([]byte) []byte{
		"ID":    func(b []byte) []byte { return bytes.ReplaceAll(b, []byte(id), []byte(newID())) },
		"data":  func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("the response"), []byte("the respons_")) },
		"end":   func(b []byte) []byte { return b[:4*os.Getpagesize()] },
		"all":   func(b []byte) []byte { return bytes.Repeat([]byte("x"), len(b)) },
		"start": func(b []byte) []byte { return b[:100] },
	}
	for name, do := range corruptions {
		must(t, os.WriteFile(path, do(bytes.Clone(intact)), 0o600))
		s, err := filestore.Open(filestore.Config{Path: path}, time.Minute)
		if (err == nil) != (name == "data") {
			t.Errorf("Open with corrupt %s: got %v, want an error unless only the data is corrupt", name, err)
		}
		if err != nil {
			if text := err.Error(); !strings.Contains(text, path+" is corrupt") || strings.Contains(text, "\n") {
				t.Errorf("Open with corrupt %s: got %v, want a one-line error saying that the file is corrupt", name, err)
			}
			continue
		}
		if _, err := s.Get(t.Context(), id); !errors.Is(err, driver.ErrUnreadable) {
			t.Errorf("Get with corrupt %s: got %v, want ErrUnreadable", name, err)
		}
		must(t, s.Close())
	}
}

// A failed write is not acknowledged, and the store recovers automatically once the file is usable
// again.
func TestFailedWrite(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	s := open(t, path, 0)
	id := put(t, s, []byte("response"))
	swap := func() error {
		_, _, err := s.Swap(t.Context(), newID(), driver.Version{}, newClaim())
		return err
	}

	s.FailWrites()
	if err := swap(); !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), path) {
		t.Errorf("Swap with a broken disk: got %v, want ErrNotApplied with the path", err)
	}
	waitForRecovery := func() {
		testenv.Eventually(t, "writes succeed again", func() bool { return swap() == nil })
	}
	waitForRecovery()
	wantRecord(t, s, id, "response")

	aside := filepath.Join(t.TempDir(), "aside")
	must(t, os.Rename(path, aside))
	s.FailWrites()
	for err := error(nil); err == nil || !strings.Contains(err.Error(), "no such file"); _, err = s.Get(t.Context(), id) {
		if err := swap(); !errors.Is(err, driver.ErrNotApplied) {
			t.Fatalf("Swap without a file: got %v, want ErrNotApplied", err)
		}
	}
	must(t, os.Rename(aside, path))
	waitForRecovery()
	wantRecord(t, s, id, "response")
}

// If the file's pages can't be read, as on a failing disk, the store is unavailable. Its keys are
// not corrupt.
func TestUnreadableFileIsAnOutage(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	s := open(t, path, 0)
	put(t, s, []byte("response"))
	must(t, os.Truncate(path, 2*int64(os.Getpagesize())))
	for _, when := range []string{"that fails", "after the failure"} {
		_, _, err := s.Swap(t.Context(), newID(), driver.Version{}, newClaim())
		if err == nil || errors.Is(err, driver.ErrUnreadable) {
			t.Errorf("the write %s: got %v, want an error other than ErrUnreadable", when, err)
		}
	}
}
