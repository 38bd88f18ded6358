package stores

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// CHANGELOG.md promises that each version can read the data of the previous minor version. If a version
// couldn't, a retry after an upgrade would be executed again. The testdata/released directory holds
// a snapshot of each store as written by that version.

var newVersion = flag.String("release", "", "save store snapshots for this version in testdata/released")

const century = 100 * 365 * 24 * time.Hour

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
	return snapshot{
		harness.Store{YAML: fmt.Sprintf(`type: redis, timeout: 30s, redis: {url: "redis://%s"}`, server.Addr())},
		func() ([]byte, error) {
			for _, key := range client.Keys(t.Context(), "*").Val() {
				values[key] = []byte(client.Get(t.Context(), key).Val())
			}
			return json.MarshalIndent(values, "", " ")
		},
		func(b []byte) error {
			err := json.Unmarshal(b, &values)
			for key, value := range values {
				server.Do("set", key, value, "ex", 3600)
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
// as is, one is compressible, and one is split into parts.
var releasedResponses = map[string]string{"small": "paid", "middle": strings.Repeat("paid", 1000), "large": strings.Repeat("paid", 300_000)}

func releasedRequest(key string) harness.Request {
	return harness.Request{Target: "/pay?b=2&a=1", Key: key, Body: key, Header: []string{"X-Account: acme", "Authorization: Bearer 1"}}
}

// withEachEncoding runs the callback twice: first with a proxy that doesn't encrypt records, and
// then with one that does. The proxies use different scopes, so their keys don't collide. settings is added to their defaults.
func (s snapshot) withEachEncoding(t *testing.T, up *harness.Upstream, settings string, use func(*harness.Proxy)) {
	t.Helper()
	for _, more := range []string{"", ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}"} {
		p := harness.Start(t, harness.Config{
			Store: harness.Store{YAML: s.YAML + more}, UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
			Defaults: fmt.Sprintf("identity_header: X-Account, max_response_body: 2MiB, ttl: %v, scope_by_route: %v, %s", century, more != "", settings),
		})
		use(p)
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
		if body, known := releasedResponses[string(r.Body)]; known {
			harness.Text(201, body)(w, r)
		} else {
			harness.DropConnection()(w, r)
		}
	})
	s.withEachEncoding(t, up, "", func(p *harness.Proxy) {
		for key := range releasedResponses {
			p.Send(t, releasedRequest(key)).WantFresh(t, 201)
		}
		p.Send(t, releasedRequest("unknown")).WantRejected(t, 502, "upstream_failed")
	})
	content, err := s.save()
	if err != nil {
		t.Fatal(err)
	}
	harness.WriteFile(t, file, string(content))
}

func (s snapshot) loadFile(t *testing.T, file string) {
	t.Helper()
	content, err := os.ReadFile(file)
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
	s.withEachEncoding(t, up, "", func(p *harness.Proxy) {
		for key, body := range releasedResponses {
			if res := p.Send(t, releasedRequest(key)); res.Status != 201 || string(res.Body) != body {
				t.Errorf("%s: retry of %q: got %d %.200s, want the recorded response", file, key, res.Status, res.Body)
			}
		}
		p.Send(t, releasedRequest("unknown")).WantRejected(t, 409, "outcome_unknown")
	})
	up.WantExecutions(t, 0)
}

// Entries in a format that is no longer read must block their keys, even on the most permissive routes.
func TestUnsupportedFormatBlocksItsKeys(t *testing.T) {
	t.Parallel()
	s := fileSnapshot(t)
	s.loadFile(t, "testdata/unsupported/0.3.0-file.db")
	up := harness.NewUpstream(t, harness.Created)
	for _, onUnknown := range []string{"hold", "release", "resend"} {
		s.withEachEncoding(t, up, "on_store_failure: pass-through, on_unknown_outcome: "+onUnknown, func(p *harness.Proxy) {
			for key := range releasedResponses {
				p.Send(t, releasedRequest(key)).WantRejected(t, 503, "record_unreadable")
			}
			p.Send(t, releasedRequest("unknown")).WantRejected(t, 409, "outcome_unknown")
		})
	}
	up.WantExecutions(t, 0)
}

func TestStoresOfReleasedVersions(t *testing.T) {
	t.Parallel()
	for name, empty := range map[string]func(*testing.T) snapshot{"file.db": fileSnapshot, "redis.json": redisSnapshot, "postgres.sql": postgresSnapshot} {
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
