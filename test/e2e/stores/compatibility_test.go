package stores

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Every 1.x reads the keys that an earlier 1.x wrote; see docs/reference/compatibility.md. If it
// couldn't, a retry after an upgrade would be executed again. The testdata/released directory holds
// a gzipped snapshot of each store as written by each supported version.

var newVersion = flag.String("release", "", "save store snapshots for this version in testdata/released")

const (
	century         = 100 * 365 * 24 * time.Hour
	maxSnapshotSize = 64 << 10
)

// A snapshot is an initially empty store whose contents can be saved and loaded while no proxy is
// running.
type snapshot struct {
	harness.Store
	save func() ([]byte, error)
	load func([]byte) error
}

func fileSnapshot(t *testing.T) snapshot {
	t.Helper()
	path := filepath.Join(t.TempDir(), "idemproxy.db")
	return snapshot{harness.FileStoreAt(path), func() ([]byte, error) { return os.ReadFile(path) }, func(b []byte) error { return os.WriteFile(path, b, 0o600) }}
}

func redisSnapshot(t *testing.T) snapshot {
	t.Helper()
	server, values := testenv.StartRedis(t), map[string][]byte{}
	client := server.Client()
	// ends the only key that holds a set, which is saved with one member per line
	const index = ".unfinished"
	return snapshot{
		harness.Store{YAML: fmt.Sprintf(`type: redis, timeout: 30s, redis: {url: "redis://%s"}`, server.Addr())},
		func() ([]byte, error) {
			for _, key := range client.Keys(t.Context(), "*").Val() {
				if strings.HasSuffix(key, index) {
					values[key] = []byte(strings.Join(client.SMembers(t.Context(), key).Val(), "\n"))
				} else {
					values[key] = []byte(server.Do("get", key).(string))
				}
			}
			return json.MarshalIndent(values, "", " ")
		},
		func(b []byte) error {
			err := json.Unmarshal(b, &values)
			for key, value := range values {
				if !strings.HasSuffix(key, index) {
					server.Do("set", key, value, "ex", 3600)
					continue
				}
				for member := range strings.SplitSeq(string(value), "\n") {
					server.Do("sadd", key, member)
				}
			}
			return err
		},
	}
}

func postgresSnapshot(t *testing.T) snapshot {
	t.Helper()
	server := harness.Postgres{URL: testenv.StartPostgres(t).URL()}
	return snapshot{
		harness.Store{YAML: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q}", server.URL)},
		func() ([]byte, error) {
			_, schema, _ := harness.Run(t, "schema", "postgres")
			rows := server.QueryStrings(t, `SELECT format(E'INSERT INTO %1$s SELECT (%2$L::%1$s).*;\n', k.tableoid::regclass, k) FROM idemproxy.idempotency_keys k`)
			return []byte(schema + strings.Join(rows, "")), nil
		},
		func(b []byte) error {
			server.Exec(t, string(b))
			return nil
		},
	}
}

// releasedResponses maps keys to response bodies. The sizes are chosen so that one body is stored
// as is, one is compressible, and one is split into parts. Encrypted parts would add over a
// megabyte to a gzipped snapshot, so only test/integration/compat covers them.
func releasedResponses(encrypted bool) map[string]string {
	bodies := map[string]string{"small": "paid", "middle": strings.Repeat("paid", 1000)}
	if !encrypted {
		bodies["large"] = strings.Repeat("paid", 300_000)
	}
	return bodies
}

func releasedRequest(key string) harness.Request {
	return harness.Request{Target: "/pay?b=2&a=1", Key: key, Body: key, Header: []string{"X-Account: acme", "Authorization: Bearer 1"}}
}

// withEachEncoding runs the callback twice: first with a proxy that doesn't encrypt records, and
// then with one that does. The proxies use different scopes, so their keys don't collide.
func (s snapshot) withEachEncoding(t *testing.T, up *harness.Upstream, use func(p *harness.Proxy, encrypted bool)) {
	t.Helper()
	for _, more := range []string{"", ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}"} {
		p := harness.Start(t, harness.Config{
			Store: harness.Store{YAML: s.YAML + more}, UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
			Defaults: fmt.Sprintf("identity_header: X-Account, max_response_body: 2MiB, ttl: %v, scope_by_route: %v", century, more != ""),
		})
		use(p, more != "")
		p.Stop()
	}
}

// create populates the store and saves it to file. It never overwrites an existing snapshot.
func (s snapshot) create(t *testing.T, file string) {
	t.Helper()
	if _, err := os.Stat(file); err == nil {
		t.Fatalf("%s already exists; pass a new version to -release", file)
	}
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if body, known := releasedResponses(false)[string(r.Body)]; known {
			harness.Text(201, body)(w, r)
		} else {
			harness.DropConnection()(w, r)
		}
	})
	s.withEachEncoding(t, up, func(p *harness.Proxy, encrypted bool) {
		for key := range releasedResponses(encrypted) {
			p.Send(t, releasedRequest(key)).WantFresh(t, 201)
		}
		p.Send(t, releasedRequest("unknown")).WantRejected(t, 502, "upstream_failed")
	})
	content, err := s.save()
	if err != nil {
		t.Fatal(err)
	}
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, _ = w.Write(content) // writing to a buffer can't fail
	w.Close()
	if compressed.Len() > maxSnapshotSize {
		t.Fatalf("%s would have %d bytes, want at most %d", file, compressed.Len(), maxSnapshotSize)
	}
	harness.WriteFile(t, file, compressed.String())
}

func (s snapshot) loadFile(t *testing.T, file string) {
	t.Helper()
	compressed, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	r, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		t.Fatal(err)
	}
	content, err := io.ReadAll(r)
	if err == nil {
		err = s.load(content)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// verify loads the snapshot from file, retries the saved requests, and checks that none is executed
// again.
func (s snapshot) verify(t *testing.T, file string) {
	t.Helper()
	s.loadFile(t, file)
	up := harness.NewUpstream(t, harness.Created)
	s.withEachEncoding(t, up, func(p *harness.Proxy, encrypted bool) {
		for key, body := range releasedResponses(encrypted) {
			if res := p.Send(t, releasedRequest(key)); res.Status != 201 || string(res.Body) != body {
				t.Errorf("%s: retry of %q: got %d %.200s, want the recorded response", file, key, res.Status, res.Body)
			}
		}
		p.Send(t, releasedRequest("unknown")).WantRejected(t, 409, "outcome_unknown")
	})
	up.WantExecutions(t, 0)
}

func TestStoresOfReleasedVersions(t *testing.T) {
	t.Parallel()
	for name, empty := range map[string]func(*testing.T) snapshot{"file.db.gz": fileSnapshot, "redis.json.gz": redisSnapshot, "postgres.sql.gz": postgresSnapshot} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if *newVersion != "" {
				empty(t).create(t, "testdata/released/"+*newVersion+"-"+name)
			}
			files, _ := filepath.Glob("testdata/released/*-" + name)
			if files == nil {
				t.Fatal("testdata/released has no snapshot of this store")
			}
			for _, file := range files {
				empty(t).verify(t, file)
			}
		})
	}
}
