package keysettings

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/filestore"
)

func TestHasNoKeysNeedsCompleteListing(t *testing.T) {
	cfg := filestore.DefaultConfig()
	cfg.Path = filepath.Join(t.TempDir(), "keys.db")
	s, err := filestore.Open(cfg, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	write := func(id string) {
		e := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: time.Hour}
		if _, _, err := s.Swap(t.Context(), driver.ID(id), driver.Version{}, e); err != nil {
			t.Fatal(err)
		}
	}
	for i := range pageSize + 1 {
		write(fmt.Sprint(".internal", i)) // like expired keys, these leave a page empty
	}
	if !HasNoKeys(t.Context(), s) {
		t.Error("got false for two empty pages")
	}
	write("key")
	if HasNoKeys(t.Context(), s) {
		t.Error("got true with a key on the second page")
	}
	s.Close()
	if HasNoKeys(t.Context(), s) {
		t.Error("got true for a failed listing")
	}
}
