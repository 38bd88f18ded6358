package pgstore_test

import (
	"cmp"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/pgstore"
	"idemproxy/test/support/storetest"
	"idemproxy/test/support/testenv"
)

// open opens a store with a timeout that is generous enough for a slow machine.
func open(t testing.TB, url, prefix string, change func(*pgstore.Config)) *pgstore.Store {
	t.Helper()
	c := pgstore.DefaultConfig()
	c.URL, c.MaxConns = setting.Secret(url), 4
	if change != nil {
		change(&c)
	}
	s, err := pgstore.Open(c, cmp.Or(prefix, newPrefix()), 20*time.Second, nil)
	if err != nil {
		t.Fatalf("Open: %v", err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func newPrefix() string { return string(driver.NewToken()) + ":" }

var free driver.Version

func newClaim() driver.Entry {
	return driver.Entry{State: driver.Claimed, Token: driver.NewToken(), Lease: time.Hour, TTL: time.Hour, Data: []byte("claim")}
}

func newRecord() driver.Entry {
	return driver.Entry{State: driver.Recorded, TTL: time.Hour, Data: []byte("response")}
}

// mustSwap calls Swap and fails the test unless it succeeds.
func mustSwap(t testing.TB, s *pgstore.Store, id driver.ID, expected driver.Version, next driver.Entry) {
	t.Helper()
	if found, swapped, err := s.Swap(t.Context(), id, expected, next); err != nil || !swapped {
		t.Fatalf("Swap(%v) = %+v, %v, %v; want success", expected, found, swapped, err)
	}
}

// wantState checks the state of the entry for id.
func wantState(t testing.TB, s *pgstore.Store, id driver.ID, want driver.State) {
	t.Helper()
	if e, err := s.Get(t.Context(), id); err != nil || e.State != want {
		t.Fatalf("Get = state %d, %v; want %d", e.State, err, want)
	}
}

// TestStore runs the tests that can share one server. They run in parallel.
func TestStore(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	for name, test := range map[string]func(*testing.T, *testenv.PostgresServer){
		"conformance":                      testConformance,
		"a call is one round trip":         testOneRoundTrip,
		"lost replies are harmless":        testLostReplies,
		"idle session timeout":             testIdleSessionTimeout,
		"replays take no lock":             testReplaysTakeNoLock,
		"expiry during a lock wait":        testExpiryDuringLockWait,
		"concurrent migration":             testConcurrentMigration,
		"manually created table":           testManualMigration,
		"expired rows are removed":         testPurge,
		"a full disk rejects new IDs":      testFullDisk,
		"a rotated URL is read again":      testRotatedURL,
		"other prefixes aren't listed":     testOtherPrefixes,
		"a rotated password is read again": testRotatedPassword,
		"unsafe settings are reported":     testWarnings,
		"purges do not rescan dead rows":   testPurgeResumes,
		"pool wait is half the timeout":    testPoolWait,
		"concurrent calls share a commit":  testSharedCommit,
		"a call fails only itself":         testIsolatedFailures,
		"a lost reply leaves all in doubt": testLostBatchReply,
		"a timed-out call is never sent":   testQueueTimeout,
		"instances do not deadlock":        testNoDeadlock,
		"cached plans use the index":       testCachedPlans,
		"a late cancel proves nothing":     testCancelDuringCommit,
		"a bad row fails only its readers": testUnscannableRow,
		"batching resumes after DDL":       testStaleStatements,
		"a repeated swap commits again":    testRepeatedSwapCommits,
		"ignored writes back off":          testIgnoredWrite,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, server)
		})
	}
}

func testConformance(t *testing.T, server *testenv.PostgresServer) {
	storetest.Run(t, func(t *testing.T) storetest.Harness {
		prefix := newPrefix()
		s := open(t, server.URL(), prefix, nil)
		return storetest.Harness{Store: s, Peer: open(t, server.SocketURL(), prefix, nil), Plant: func(t *testing.T, id driver.ID, raw []byte) {
			wantState(t, s, id, driver.Free) // creates the table
			server.Exec(`INSERT INTO idemproxy.idempotency_keys VALUES ($1, $2, '', now(), now() + interval '1 hour', $3)`, prefix+string(id), 256+len(raw)%2, raw)
		}}
	})
}

// Tests with "PgBouncer" in their name are run by "make test SUITE=integration", not by "make
// test".
func TestPgBouncer(t *testing.T) {
	t.Parallel()
	testConformanceBehindPgBouncer(t, testenv.StartPostgres(t))
}

func testConformanceBehindPgBouncer(t *testing.T, server *testenv.PostgresServer) {
	url := testenv.StartPgBouncer(t, server)
	t.Run("suite", func(t *testing.T) {
		storetest.Run(t, func(t *testing.T) storetest.Harness { return storetest.Harness{Store: open(t, url, "", nil)} })
	})
	testPoisonedPool(t, server, url)
	if n := open(t, url, "", nil).PreparedStatements(t); n > 0 {
		t.Errorf("got %d prepared statements on a pooled connection, want none", n)
	}
}

// TestExternalServer runs the conformance suite against the URL in TEST_POSTGRES, in a separate
// schema.
func TestExternalServer(t *testing.T) {
	url := os.Getenv("TEST_POSTGRES")
	if url == "" {
		t.Skip("TEST_POSTGRES is not set")
	}
	const table = "idemproxy_test.keys"
	drop := func() {
		conn := connect(t, url)
		if _, err := conn.Exec(t.Context(), "DROP SCHEMA IF EXISTS idemproxy_test CASCADE"); err != nil {
			t.Fatal(err)
		}
	}
	drop()
	t.Run("suite", func(t *testing.T) {
		storetest.Run(t, func(t *testing.T) storetest.Harness {
			return storetest.Harness{Store: open(t, url, "", func(c *pgstore.Config) { c.Table = table })}
		})
	})
	drop()
}

func connect(t *testing.T, url string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(t.Context()) })
	return conn
}
