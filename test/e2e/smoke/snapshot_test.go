package smoke

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

const maxSnapshotSize = 64 << 10

// A snapshot holds a store as a released version left it, and the replays that this version sent.
// Its file is gzipped JSON.
type snapshot struct {
	Writer  string                       // output of `idemproxy version`
	Store   []byte                       // output of snapshotStore.dump
	Replays map[string]*harness.Response // by the name of the releasedEntry
}

func readSnapshot(t *testing.T, file string) (s snapshot) {
	t.Helper()
	compressed, err := os.ReadFile(file)
	must(t, err)
	r, err := gzip.NewReader(bytes.NewReader(compressed))
	must(t, err)
	must(t, json.NewDecoder(r).Decode(&s))
	return s
}

func (s snapshot) write(t *testing.T, file string) {
	t.Helper()
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	must(t, json.NewEncoder(w).Encode(s))
	must(t, w.Close())
	if compressed.Len() > maxSnapshotSize {
		t.Fatalf("%s would have %d bytes, want at most %d", file, compressed.Len(), maxSnapshotSize)
	}
	must(t, os.MkdirAll(filepath.Dir(file), 0o755))
	must(t, os.WriteFile(file, compressed.Bytes(), 0o644))
}

// A snapshotStore is a store whose contents can be saved and replaced while no proxy is running.
type snapshotStore interface {
	// settings returns the contents of the configuration's store section.
	settings() string
	clear(t *testing.T)
	dump(t *testing.T) []byte
	// restore fills an empty store with the output of dump.
	restore(t *testing.T, dump []byte)
}

type fileStore struct{ path string }

func newFileStore(t *testing.T) snapshotStore {
	t.Helper()
	return fileStore{filepath.Join(t.TempDir(), "idemproxy.db")}
}

func (s fileStore) settings() string { return harness.FileStoreAt(s.path).YAML }

func (s fileStore) clear(t *testing.T) {
	t.Helper()
	must(t, os.RemoveAll(s.path))
}

func (s fileStore) dump(t *testing.T) []byte {
	t.Helper()
	content, err := os.ReadFile(s.path)
	must(t, err)
	return content
}

func (s fileStore) restore(t *testing.T, dump []byte) {
	t.Helper()
	must(t, os.WriteFile(s.path, dump, 0o600))
}

type redisStore struct {
	addr   string
	client *redis.Client
}

// A redisKey is a saved string or set. Unlike the output of DUMP, it can be restored by any version
// of Redis.
type redisKey struct {
	Value   []byte        `json:",omitempty"`
	Members []string      `json:",omitempty"`
	TTL     time.Duration // negative if the key doesn't expire
}

func newRedisStore(t *testing.T) snapshotStore {
	t.Helper()
	server := testenv.StartRedis(t)
	return redisStore{server.Addr(), server.Client()}
}

func (s redisStore) settings() string {
	return fmt.Sprintf(`type: redis, key_prefix: "idem:", timeout: 30s, redis: {url: "redis://%s"}`, s.addr)
}

func (s redisStore) clear(t *testing.T) {
	t.Helper()
	must(t, s.client.FlushAll(t.Context()).Err())
}

func (s redisStore) dump(t *testing.T) []byte {
	t.Helper()
	ctx := t.Context()
	names, err := s.client.Keys(ctx, "*").Result()
	must(t, err)

	keys := map[string]redisKey{}
	for _, name := range names {
		var key redisKey
		key.TTL, err = s.client.PTTL(ctx, name).Result()
		must(t, err)
		if s.client.Type(ctx, name).Val() == "set" {
			key.Members, err = s.client.SMembers(ctx, name).Result()
		} else {
			key.Value, err = s.client.Get(ctx, name).Bytes()
		}
		must(t, err)
		keys[name] = key
	}

	dump, err := json.Marshal(keys)
	must(t, err)
	return dump
}

func (s redisStore) restore(t *testing.T, dump []byte) {
	t.Helper()
	ctx := t.Context()
	var keys map[string]redisKey
	must(t, json.Unmarshal(dump, &keys))
	for name, key := range keys {
		if key.Members != nil {
			must(t, s.client.SAdd(ctx, name, key.Members).Err())
		} else {
			must(t, s.client.Set(ctx, name, key.Value, 0).Err())
		}
		if key.TTL > 0 {
			must(t, s.client.PExpire(ctx, name, key.TTL).Err())
		}
	}
}

type postgresStore struct{ harness.Postgres }

func newPostgresStore(t *testing.T) snapshotStore {
	t.Helper()
	return postgresStore{harness.Postgres{URL: testenv.StartPostgres(t).URL()}}
}

func (s postgresStore) settings() string {
	return fmt.Sprintf(`type: postgres, key_prefix: "idem:", timeout: 30s, postgres: {url: %q}`, s.URL)
}

func (s postgresStore) clear(t *testing.T) {
	t.Helper()
	s.Exec(t, "DROP SCHEMA IF EXISTS idemproxy CASCADE")
}

// dump returns the writer's own schema, followed by an INSERT statement for each row.
func (s postgresStore) dump(t *testing.T) []byte {
	t.Helper()
	const query = `SELECT format(E'INSERT INTO %1$s SELECT (%2$L::%1$s).*;\n', k.tableoid::regclass, k) FROM idemproxy.idempotency_keys k`
	return []byte(runWriter(t, "schema", "postgres") + strings.Join(s.QueryStrings(t, query), ""))
}

func (s postgresStore) restore(t *testing.T, dump []byte) {
	t.Helper()
	s.Exec(t, string(dump))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
