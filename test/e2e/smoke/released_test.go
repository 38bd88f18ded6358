package smoke

import (
	"cmp"
	"flag"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

var (
	newVersion = flag.String("release", "", "save store snapshots for this version in testdata")
	writer     = flag.String("writer", "", "absolute path of the binary that writes the snapshots (default: the binary under test)")
)

// encodings maps a part of a snapshot's file name to additional store settings. A record is either
// compressed or encrypted, but never both.
var encodings = map[string]string{
	"plain":     "",
	"encrypted": ", encryption: {keys: [{id: a, key: " + strings.Repeat("ab", 32) + "}]}",
}

// Every 1.x reads the keys that an earlier 1.x wrote; see docs/operations/upgrades.md. If it
// couldn't, a retry after an upgrade would be executed again. Each released version has a directory
// in testdata, with a snapshot of each store in each encoding.
func TestStoresOfReleasedVersions(t *testing.T) {
	t.Parallel()
	stores := map[string]func(*testing.T) snapshotStore{"file": newFileStore, "redis": newRedisStore, "postgres": newPostgresStore}
	for kind, open := range stores {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			store := open(t)
			for encoding := range encodings {
				name := kind + "-" + encoding + ".json.gz"
				if *newVersion != "" {
					createSnapshot(t, store, encoding, filepath.Join("testdata", *newVersion, name))
				}

				files, _ := filepath.Glob("testdata/*/" + name)
				if files == nil {
					t.Fatalf("no version in testdata has the snapshot %s", name)
				}
				for _, file := range files {
					version := filepath.Base(filepath.Dir(file))
					t.Run(version+"/"+encoding, func(t *testing.T) { verifySnapshot(t, store, encoding, readSnapshot(t, file)) })
				}
			}
		})
	}
}

func releasedConfig(store snapshotStore, encoding string, up *harness.Upstream) harness.Config {
	return harness.Config{
		Store: harness.Store{YAML: store.settings() + encodings[encoding]}, UpstreamURL: up.URL, Routes: releasedRoutes,
	}
}

// verifySnapshot retries every request in the snapshot, and checks that none is executed again.
func verifySnapshot(t *testing.T, store snapshotStore, encoding string, s snapshot) {
	t.Helper()
	t.Logf("written by %s", s.Writer)
	store.clear(t)
	store.restore(t, s.Store)
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, releasedConfig(store, encoding, up))

	unchecked := maps.Clone(s.Replays)
	for _, e := range releasedEntries() {
		want := s.Replays[e.name]
		if want == nil {
			continue // the entry is newer than the snapshot, or too large for its encoding
		}
		delete(unchecked, e.name)
		t.Run(e.name, func(t *testing.T) {
			before := len(up.Requests())
			e.wantReplay(t, p.Send(t, e.request), want)
			for _, line := range e.strangers {
				p.Send(t, e.withHeader(line)).WantRejected(t, 409, "replay_scope")
			}
			up.WantExecutions(t, before)
		})
	}
	if len(unchecked) > 0 {
		t.Errorf("releasedEntries lacks the snapshot's entries %q", slices.Sorted(maps.Keys(unchecked)))
	}

	// A record keeps its fingerprint and its replay scope.
	changed := payment("header")
	changed.Body = `{"order":"another"}`
	p.Send(t, changed).WantRejected(t, 422, "key_reuse")
	stranger := payment("header")
	stranger.Header = []string{jsonType, "X-Account: acme", "Authorization: Bearer 2"}
	p.Send(t, stranger).WantRejected(t, 409, "replay_scope")

	// An operator can still find the failed operations by their references.
	wantReferences(t, p, "state=completed&failed=true", "declined", "error-if", "server-error")
	wantReferences(t, p, "state=unknown", "unknown")
	p.Send(t, payment("unknown")).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 0)

	// Only a key that the operator releases is executed.
	harness.DecodeControl[harness.Object](t, p.ResolveNotExecuted(t, p.ListKeys(t, "state=unknown")[0], ""), 200, "")
	p.SendAndReplay(t, payment("unknown"), 201)
	up.WantExecutions(t, 1)
}

// keyDetails holds the fields of the control API that harness.KeyInfo lacks.
type keyDetails struct {
	Reference string  `json:"reference"`
	TTLLeft   float64 `json:"ttl_left_seconds"`
}

func listDetails(t *testing.T, p *harness.ControlledProxy, query string) (details []keyDetails) {
	t.Helper()
	for _, key := range p.ListKeys(t, query) {
		details = append(details, harness.DecodeControl[keyDetails](t, p.Call(t, "GET", "/api/keys/"+key.Hash, ""), 200, ""))
	}
	return details
}

// wantReferences checks the sorted references of the keys that match query.
func wantReferences(t *testing.T, p *harness.ControlledProxy, query string, want ...string) {
	t.Helper()
	var got []string
	for _, key := range listDetails(t, p, query) {
		got = append(got, key.Reference)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Fatalf("the keys with %s have the references %q, want %q", query, got, want)
	}
}

// createSnapshot has the writer fill the store, and saves the result. It never overwrites a file.
func createSnapshot(t *testing.T, store snapshotStore, encoding, file string) {
	t.Helper()
	if _, err := os.Stat(file); err == nil {
		t.Fatalf("%s already exists; pass a new version to -release", file)
	}
	s := snapshot{Writer: strings.TrimSpace(runWriter(t, "version")), Replays: map[string]*harness.Response{}}
	// A release without a number of its own is named with its commit, as in 1.2.3+1a2b3c4d.
	build := strings.Fields(s.Writer)[1]
	if number, _, _ := strings.Cut(build, "+"); *newVersion != number && *newVersion != build {
		t.Fatalf("the binary is %q, want version %s; pass that version's binary to -writer", s.Writer, *newVersion)
	}

	store.clear(t)
	up := harness.NewUpstream(t, harness.Created)
	cfg := releasedConfig(store, encoding, up)
	cfg.Binary = *writer
	p := harness.StartWithControl(t, cfg)
	for _, e := range releasedEntries() {
		if e.large && encoding == "encrypted" {
			continue
		}
		up.SetHandler(e.respond)
		first := p.Send(t, e.request)
		replay := p.Send(t, e.request)
		if !e.statusOnly && !e.guessable {
			replay.WantReplayOf(t, first)
		}
		s.Replays[e.name] = replay
		up.WantExecutions(t, len(s.Replays))
	}
	up.SetHandler(harness.TruncateResponse())
	p.Send(t, payment("unknown")).WantRejected(t, 502, "upstream_failed")

	for _, key := range listDetails(t, p, "") {
		if key.TTLLeft < century.Seconds()/2 {
			t.Fatalf("a key expires in %v seconds, but a snapshot must not expire", key.TTLLeft)
		}
	}
	p.Stop()
	if t.Failed() {
		t.FailNow()
	}
	s.Store = store.dump(t)
	s.write(t, file)
}

// runWriter runs a command of the binary that writes the snapshots, and returns its output.
func runWriter(t *testing.T, args ...string) string {
	t.Helper()
	out, err := testenv.Command(cmp.Or(*writer, harness.Suite.Binary), args...).Output()
	must(t, err)
	return string(out)
}
