package store_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
	"idemproxy/test/support/storetest"
)

// open opens a store after applying the change function to the default configuration.
func open(t *testing.T, change func(*store.Config)) driver.Store {
	t.Helper()
	c := store.DefaultConfig()
	change(&c)
	s, err := store.Open(c, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// TestStore runs the conformance suite with encryption.
func TestStore(t *testing.T) {
	storetest.RunInBubble(t, func(t *testing.T) storetest.Harness {
		return storetest.Harness{Store: open(t, func(c *store.Config) { c.Encryption.Keys = testKeys("a", "b") })}
	})
}

// Each validation error has the correct path and does not reveal secrets. The store-specific
// sections are tested in their own packages.
func TestValidate(t *testing.T) {
	const secret = "s3cret"
	for name, tc := range map[string]struct {
		change func(*store.Config)
		paths  string // sorted paths of the expected errors
	}{
		"default":          {func(*store.Config) {}, ""},
		"no type":          {func(c *store.Config) { c.Type = "" }, "type"},
		"no timeout":       {func(c *store.Config) { c.Timeout = 0 }, "timeout"},
		"prefix":           {func(c *store.Config) { c.KeyPrefix = "a b" }, "key_prefix"},
		"no capacity":      {func(c *store.Config) { c.Memory.MaxEntries, c.Memory.MaxBytes = 0, -1 }, "memory.max_bytes memory.max_entries"},
		"redis for memory": {func(c *store.Config) { c.Redis.URL = "redis://h" }, "redis"},
		"two unused": {func(c *store.Config) {
			c.Type, c.Postgres.MaxConns, c.File.Path = "redis", 5, "/x"
		}, "file postgres"},
		"postgres": {func(c *store.Config) { c.Type = "postgres" }, "postgres.url"},
		"plain":    {func(c *store.Config) { c.Encryption.AcceptPlain = true }, "encryption.accept_plain"},
		"keys": {func(c *store.Config) {
			good := testKeys("a")[0]
			c.Encryption.Keys = []store.EncryptionKey{
				good, good, {ID: "b"}, {ID: "c", Key: secret}, {ID: "d", Key: good.Key, KeyFile: "/f"}, {ID: "e e", Key: good.Key},
			}
		}, "encryption.keys[1].id encryption.keys[2].key encryption.keys[3].key encryption.keys[4].key_file encryption.keys[5].id"},
	} {
		t.Run(name, func(t *testing.T) {
			c := store.DefaultConfig()
			tc.change(&c)
			var paths []string
			for _, f := range c.Validate() {
				paths = append(paths, f.Path)
				if strings.Contains(f.Message, secret) {
					t.Errorf("%s: message reveals a secret: %s", f.Path, f.Message)
				}
			}
			slices.Sort(paths)
			if got := strings.Join(paths, " "); got != tc.paths {
				t.Errorf("got errors at %q, want %q", got, tc.paths)
			}
			if s, err := store.Open(c, nil); err == nil {
				_ = s.Close()
				if tc.paths != "" {
					t.Error("Open accepted an invalid configuration")
				}
			}
		})
	}
}

// mustRecord stores a record under a free ID.
func mustRecord(t *testing.T, s driver.Store, id driver.ID, data string) {
	t.Helper()
	next := driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: time.Hour, Data: []byte(data)}
	if _, swapped, err := s.Swap(t.Context(), id, driver.Version{}, next); err != nil || !swapped {
		t.Fatalf("Swap: got %v, %v; want success", swapped, err)
	}
}

// retry attempts to claim id, as a retried request would, and returns the data that it finds.
func retry(t *testing.T, s driver.Store, id driver.ID) (string, error) {
	t.Helper()
	found, _, err := s.Swap(t.Context(), id, driver.Version{}, driver.Entry{State: driver.Claimed, Token: driver.NewToken(), Lease: time.Hour, TTL: time.Hour, Data: []byte("claim")})
	return string(found.Data), err
}
