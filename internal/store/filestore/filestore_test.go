package filestore_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/filestore"
	"idemproxy/internal/store/storetest"
)

func newPath(t testing.TB) string { return filepath.Join(t.TempDir(), "folder", "idemproxy.db") }

// open opens a store; the test closes it at its end, or earlier.
func open(t testing.TB, path string, maxSize setting.Size) *filestore.Store {
	t.Helper()
	s, err := filestore.Open(filestore.Config{Path: path, MaxSize: maxSize}, time.Minute) // a slow disk is no fault here
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestStore(t *testing.T) {
	storetest.Run(t, func(t *testing.T) storetest.Harness {
		path := newPath(t)
		s := &reopened{open(t, path, 0)}
		return storetest.Harness{Store: s, Plant: func(t *testing.T, id driver.ID, raw []byte) {
			t.Helper()
			must(t, s.Close())
			must(t, filestore.Plant(path, id, raw))
			s.Store = open(t, path, 0)
		}}
	})
}

// reopened is a store that may be closed and opened again between operations.
type reopened struct{ driver.Store }

// TestOneProcess: a second one is told at once that the file is in use.
func TestOneProcess(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	open(t, path, 0)
	_, err := filestore.Open(filestore.Config{Path: path}, time.Minute)
	if err == nil || !strings.Contains(err.Error(), path+" is in use by another process") {
		t.Errorf("the second one: %v", err)
	}
}

// TestWhereThereIsNoFile: a new one is told of once, also in the place of an empty one; a path whose
// folders are missing is refused.
func TestWhereThereIsNoFile(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	warnings := func() int {
		s := open(t, path, 0)
		defer s.Close()
		first, err := s.Check(t.Context())
		must(t, err)
		again, err := s.Check(t.Context())
		must(t, err)
		if len(again) > 0 || len(first) > 0 && !strings.HasPrefix(first[0], path+" is new, as it should be at the first start") {
			t.Errorf("it warns %q, then %q", first, again)
		}
		return len(first)
	}
	if made, found := warnings(), warnings(); made != 1 || found != 0 {
		t.Errorf("%d warnings of a new file, %d of one that was there", made, found)
	}
	must(t, os.Truncate(path, 0))
	if n := warnings(); n != 1 {
		t.Errorf("%d warnings of an empty file", n)
	}
	missing := filepath.Join(t.TempDir(), "a", "b", "idemproxy.db")
	if _, err := filestore.Open(filestore.Config{Path: missing}, time.Minute); err == nil || !strings.Contains(err.Error(), "there is no folder "+filepath.Dir(filepath.Dir(missing))) {
		t.Errorf("without its folders: %v", err)
	}
}

// TestTheClockWasSetBack while no process had the file.
func TestTheClockWasSetBack(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	for _, tc := range []struct {
		changed time.Duration // from now
		warns   bool
	}{{-time.Hour, false}, {time.Hour, true}} {
		must(t, open(t, path, 0).Close())
		at := time.Now().Add(tc.changed)
		must(t, os.Chtimes(path, at, at))
		s := open(t, path, 0)
		warnings, err := s.Check(t.Context())
		if err != nil || (len(warnings) == 1 && strings.Contains(warnings[0], "is 1h0m0s behind")) != tc.warns {
			t.Errorf("changed %v from now: %q, %v", tc.changed, warnings, err)
		}
		must(t, s.Close())
	}
}

func TestValidate(t *testing.T) {
	if faults := filestore.DefaultConfig().Validate(); len(faults) != 0 {
		t.Errorf("the defaults: %v", faults)
	}
	if faults := (filestore.Config{MaxSize: 1000}).Validate(); len(faults) != 2 {
		t.Errorf("neither path nor room: %v", faults)
	}
}

func newID() driver.ID {
	return driver.ID(driver.NewToken()) + driver.ID(driver.NewToken()[:driver.TokenLength-1])
}

func claim() driver.Entry {
	return driver.Entry{State: driver.Claimed, Token: driver.NewToken(), Lease: time.Hour, TTL: time.Hour, Data: []byte("claim")}
}

// put puts a record, and returns its ID.
func put(t testing.TB, s driver.Store, data []byte) driver.ID {
	t.Helper()
	id := newID()
	_, _, err := s.Swap(t.Context(), id, driver.Version{}, driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: time.Hour, Data: data})
	must(t, err)
	return id
}

func has(t testing.TB, s driver.Store, id driver.ID, data string) {
	t.Helper()
	if e, err := s.Get(t.Context(), id); err != nil || e.State != driver.Recorded || string(e.Data) != data {
		t.Errorf("there is state %d with %d bytes, %v", e.State, len(e.Data), err)
	}
}
