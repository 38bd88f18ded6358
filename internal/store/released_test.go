package store_test

import (
	"compress/gzip"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"idemproxy/internal/setting"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
	"idemproxy/test/support/testenv"
)

// TestStoresOfReleasedVersions replays the snapshots, but can't see their marks of successes,
// because an unrecognized mark only slows the listing of failures down.
func TestReleasedMarksOfSuccesses(t *testing.T) {
	t.Parallel()
	for kind, restore := range map[string]func(*testing.T, *store.Config, []byte){
		"file": restoreFile, "redis": restoreRedis, "postgres": restorePostgres,
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := store.DefaultConfig()
			c.Type = kind
			c.KeyPrefix = "idem:"
			c.Timeout = time.Minute
			restore(t, &c, readDump(t, "../../test/e2e/smoke/testdata/1.1.0/"+kind+"-plain.json.gz"))
			s, err := store.Open(c.WithoutMaintenance(), nil)
			noError(t, err)
			defer s.Close()

			// three recorded errors, an unknown outcome, and two redirects whose TTL was changed
			const want = 6
			unmarked, next, err := s.List(t.Context(), driver.MayHaveFailed, "", 1000)
			if len(unmarked) != want || next != "" || err != nil {
				t.Errorf("got %d entries, cursor %q, and error %v, want only %d entries", len(unmarked), next, err, want)
			}
		})
	}
}

// readDump returns the contents of the store in a snapshot.
func readDump(t *testing.T, path string) []byte {
	t.Helper()
	file, err := os.Open(path)
	noError(t, err)
	defer file.Close()
	r, err := gzip.NewReader(file)
	noError(t, err)
	var snapshot struct{ Store []byte }
	noError(t, json.NewDecoder(r).Decode(&snapshot))
	return snapshot.Store
}

func restoreFile(t *testing.T, c *store.Config, dump []byte) {
	t.Helper()
	c.File.Path = filepath.Join(t.TempDir(), "idemproxy.db")
	noError(t, os.WriteFile(c.File.Path, dump, 0o600))
}

func restoreRedis(t *testing.T, c *store.Config, dump []byte) {
	t.Helper()
	server := testenv.StartRedis(t)
	c.Redis.URL = setting.Secret(server.URL())
	var keys map[string]struct{ Value []byte }
	noError(t, json.Unmarshal(dump, &keys))
	for name, key := range keys {
		if key.Value != nil { // the index is a set
			server.Do("set", name, key.Value, "ex", 3600)
		}
	}
}

func restorePostgres(t *testing.T, c *store.Config, dump []byte) {
	t.Helper()
	server := testenv.StartPostgres(t)
	c.Postgres.URL = setting.Secret(server.URL())
	server.Exec(string(dump))
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
