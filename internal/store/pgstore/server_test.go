package pgstore_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/pgstore"
	"idemproxy/test/support/testenv"
)

func testOneRoundTrip(t *testing.T, server *testenv.PostgresServer) {
	shim := testenv.StartShim(t, server.Addr())
	s := open(t, server.URLAt(shim.Addr()), "", func(c *pgstore.Config) { c.MaxConns = 1 })
	c := newClaim()
	wantState(t, s, "id", driver.Free) // connect before counting round trips
	for name, call := range map[string]func(){
		"life": func() {
			mustSwap(t, s, "id", free, c)
			mustSwap(t, s, "id", c.Version(), driver.Entry{Lease: time.Hour})
			mustSwap(t, s, "id", c.Version(), newRecord())
			mustSwap(t, s, "id", driver.Version{Token: c.Token, State: driver.Recorded}, driver.Entry{})
		},
		"reads": func() {
			wantState(t, s, "other", driver.Free)
			for range 2 {
				if _, _, err := s.List(t.Context(), driver.AllEntries, "", 10); err != nil {
					t.Fatal(err)
				}
			}
			_, _, _ = s.Swap(t.Context(), "other", c.Version(), newRecord())
		},
	} {
		before := shim.Trips()
		if call(); shim.Trips()-before != 4 {
			t.Errorf("%s: got %d round trips for 4 calls, want 4", name, shim.Trips()-before)
		}
	}
}

func testLostReplies(t *testing.T, server *testenv.PostgresServer) {
	shim := testenv.StartShim(t, server.Addr())
	s := open(t, server.URLAt(shim.Addr()), "", nil)
	wantState(t, s, "id", driver.Free)
	c := newClaim()
	shim.LoseReplies("idemproxy_insert", 1)
	mustSwap(t, s, "id", free, c)
	shim.LoseReplies("idemproxy_update", 1)
	mustSwap(t, s, "id", c.Version(), newRecord())
	wantState(t, s, "id", driver.Recorded)
	shim.LoseReplies("idemproxy_delete", 1)
	mustSwap(t, s, "id", driver.Version{Token: c.Token, State: driver.Recorded}, driver.Entry{})
	wantState(t, s, "id", driver.Free)
	if shim.Lost() != 3 {
		t.Errorf("got %d lost replies, want 3", shim.Lost())
	}
}

// testIdleSessionTimeout checks that the store reconnects after the server closes an idle
// connection.
func testIdleSessionTimeout(t *testing.T, server *testenv.PostgresServer) {
	if server.Query("SELECT current_setting('server_version_num')::bigint") < 140000 {
		t.Skip("this version has no idle_session_timeout")
	}
	server.Exec("CREATE ROLE idler LOGIN SUPERUSER")
	server.Exec("ALTER ROLE idler SET idle_session_timeout = '100ms'")
	s := open(t, strings.Replace(server.URL(), "postgres@", "idler@", 1), "", func(c *pgstore.Config) { c.MaxConns = 1 })
	wantState(t, s, "id", driver.Free)
	testenv.Eventually(t, "the idle connection is closed", func() bool { return server.Query("SELECT count(*) FROM pg_stat_activity WHERE usename = 'idler'") == 0 })
	mustSwap(t, s, "id", free, newClaim())
}

// lockRows locks all rows with the given prefix until unlock is called.
func lockRows(t *testing.T, server *testenv.PostgresServer, prefix string) (unlock func()) {
	t.Helper()
	tx, err := connect(t, server.URL()).Begin(t.Context())
	if err == nil {
		_, err = tx.Exec(t.Context(), "UPDATE idemproxy.idempotency_keys SET state = state WHERE starts_with(id, $1)", prefix)
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := tx.Commit(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

func testReplaysTakeNoLock(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	s := open(t, server.URL(), prefix, nil)
	c := newClaim()
	mustSwap(t, s, "id", free, c)
	unlock := lockRows(t, server, prefix)
	for _, expected := range []driver.Version{free, {Token: c.Token, State: driver.Recorded}} {
		for _, next := range []driver.Entry{newClaim(), {}} {
			if found, swapped, err := s.Swap(t.Context(), "id", expected, next); err != nil || swapped || found.Token != c.Token {
				t.Errorf("Swap(%v) = %+v, %v, %v; want a conflict with the claim", expected, found, swapped, err)
			}
		}
	}
	cfg := pgstore.DefaultConfig()
	cfg.URL = setting.Secret(server.URL())
	shortTimeout, err := pgstore.Open(cfg, prefix, 500*time.Millisecond, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer shortTimeout.Close()
	testenv.Eventually(t, "a swap gives up on the locked row with ErrNotApplied", func() bool {
		_, _, err := shortTimeout.Swap(t.Context(), "id", c.Version(), newRecord())
		if err == nil {
			t.Fatal("Swap on a locked row succeeded")
		}
		return errors.Is(err, driver.ErrNotApplied) && strings.Contains(err.Error(), "row is locked")
	})
	wantState(t, s, "id", driver.Claimed)
	unlock()
	mustSwap(t, s, "id", c.Version(), newRecord())
}

// testExpiryDuringLockWait checks that a renewal fails if the claim expires while the renewal waits
// for a row lock.
func testExpiryDuringLockWait(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	s := open(t, server.URL(), prefix, nil)
	c := newClaim()
	c.Lease, c.TTL = time.Second, time.Second
	mustSwap(t, s, "id", free, c)
	unlock := lockRows(t, server, prefix)
	var renewal sync.WaitGroup
	renewal.Go(func() {
		if found, swapped, err := s.Swap(t.Context(), "id", c.Version(), driver.Entry{Lease: time.Hour}); err != nil || swapped || found.State != driver.Free {
			t.Errorf("renewal = %+v, %v, %v; want a conflict with a free ID", found, swapped, err)
		}
	})
	testenv.Eventually(t, "the claim has expired", func() bool {
		e, err := s.Get(t.Context(), "id")
		return err == nil && e.State == driver.Free
	})
	unlock()
	renewal.Wait()
}

func testConcurrentMigration(t *testing.T, server *testenv.PostgresServer) {
	var wg sync.WaitGroup
	for range 8 {
		s := open(t, server.URL(), "", func(c *pgstore.Config) { c.Table = "public.order" })
		for range 2 {
			wg.Go(func() {
				if _, swapped, err := s.Swap(t.Context(), driver.ID(driver.NewToken()), free, newClaim()); err != nil || !swapped {
					t.Errorf("Swap: got %v, %v; want success", swapped, err)
				}
			})
		}
	}
	wg.Wait()
	server.Exec(pgstore.Schema("public.order"))
	if n := server.Query(`SELECT count(*) FROM "order"`); n != 16 {
		t.Errorf("got %d rows, want 16", n)
	}
}

func testManualMigration(t *testing.T, server *testenv.PostgresServer) {
	server.Exec("CREATE ROLE clerk LOGIN")
	for _, auto := range []bool{false, true} {
		s := open(t, strings.Replace(server.URL(), "postgres@", "clerk@", 1), "", func(c *pgstore.Config) { c.Table, c.AutoMigrate = "mine.keys", auto })
		wantRejected := func() {
			t.Helper()
			_, _, err := s.Swap(t.Context(), "id", free, newClaim())
			if !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "idemproxy schema postgres") {
				t.Errorf("without a table: got %v, want ErrNotApplied with the schema command", err)
			}
		}
		wantRejected()
		server.Exec(pgstore.Schema("mine.keys"))
		server.Exec("GRANT USAGE ON SCHEMA mine TO clerk; GRANT SELECT, INSERT, UPDATE, DELETE ON mine.keys TO clerk")
		mustSwap(t, s, "id", free, newClaim())
		server.Exec("DROP TABLE mine.keys")
		wantRejected()
	}
	s := open(t, server.URL(), "", func(c *pgstore.Config) { c.Table = "public.lost" })
	mustSwap(t, s, "id", free, newClaim())
	server.Exec("DROP TABLE lost")
	if _, swapped, err := s.Swap(t.Context(), "id", free, newClaim()); swapped || err == nil {
		t.Errorf("Swap after the table was dropped: got %v, %v; want an error", swapped, err)
	}
}

// testPurge checks that a purge skips locked rows without blocking and deletes them later.
func testPurge(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	s := open(t, server.URL(), prefix, nil)
	mustSwap(t, s, "stays", free, newClaim())
	server.Exec(`INSERT INTO idemproxy.idempotency_keys SELECT $1 || n, 3, '', now(), now(), '' FROM generate_series(1, 3) n`, prefix+"locked")
	unlock := lockRows(t, server, prefix)
	server.Exec(`INSERT INTO idemproxy.idempotency_keys SELECT $1 || n, 3, '', now(), now(), '' FROM generate_series(1, 2000) n`, prefix)
	for range 2 {
		open(t, server.URL(), "", func(c *pgstore.Config) { c.PurgeInterval = 10 * time.Millisecond })
	}
	rows := func() int64 {
		return server.Query("SELECT count(*) FROM idemproxy.idempotency_keys WHERE starts_with(id, $1)", prefix)
	}
	testenv.Eventually(t, "four rows are left", func() bool { return rows() == 4 })
	unlock()
	testenv.Eventually(t, "one row is left", func() bool { return rows() == 1 })
	wantState(t, s, "stays", driver.Claimed)
}

func testFullDisk(t *testing.T, server *testenv.PostgresServer) {
	s := open(t, server.URL(), "", func(c *pgstore.Config) { c.Table = "public.full" })
	c := newClaim()
	mustSwap(t, s, "id", free, c)
	server.Exec(`CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
		RAISE EXCEPTION 'could not extend file: No space left on device' USING ERRCODE = 'disk_full'; END $$;
		CREATE TRIGGER full_disk BEFORE INSERT ON "full" FOR EACH ROW EXECUTE FUNCTION full_disk()`)
	if _, _, err := s.Swap(t.Context(), "new", free, newClaim()); !errors.Is(err, driver.ErrFull) || !errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("claim on a full disk: got %v, want ErrFull and ErrNotApplied", err)
	}
	mustSwap(t, s, "id", c.Version(), newRecord())
}

func testRotatedURL(t *testing.T, server *testenv.PostgresServer) {
	path := filepath.Join(t.TempDir(), "url")
	write := func(url string) {
		if err := os.WriteFile(path, []byte(url+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(strings.Replace(server.URL(), "postgres@", "former@", 1))
	s := open(t, "", "", func(c *pgstore.Config) { c.URLFile = path })
	if _, err := s.Get(t.Context(), "id"); !errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("Get as a nonexistent user: got %v, want ErrNotApplied", err)
	}
	write(server.URL())
	wantState(t, s, "id", driver.Free)
}

func testOtherPrefixes(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	id := driver.ID(strings.Repeat("x", 43))
	for _, p := range []string{prefix, prefix + "a:", prefix + "z:", "a" + prefix} {
		mustSwap(t, open(t, server.URL(), p, nil), id, free, newClaim())
	}
	s := open(t, server.URL(), prefix, nil)
	for _, limit := range []int{2, 10} {
		n := 0
		for cursor, more := "", true; more; more = cursor != "" {
			page, next, err := s.List(t.Context(), driver.AllEntries, cursor, limit)
			if err != nil {
				t.Fatal(err)
			}
			n, cursor = n+len(page), next
		}
		if n != 1 {
			t.Errorf("got %d entries, want 1", n)
		}
	}
}

// Open succeeds while the server is down. Claims fail quickly if the server is down or is a
// standby, and succeed again as soon as a primary is available.
func TestRestart(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	server.Stop()
	s := open(t, server.URL(), "", nil)
	wantRejected := func(when string) {
		t.Helper()
		start := time.Now()
		if _, _, err := s.Swap(t.Context(), "new", free, newClaim()); !errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("%s: got %v, want ErrNotApplied", when, err)
		}
		if d := time.Since(start); d > 10*time.Second {
			t.Errorf("%s: failed after %v, want at most 10s", when, d)
		}
	}
	wantRejected("without a server")
	server.Restart()
	c := newClaim()
	mustSwap(t, s, "id", free, c)
	var wg sync.WaitGroup
	for range 4 { // open several connections, which the restart will break
		wg.Go(func() { _, _ = s.Get(t.Context(), "id") })
	}
	wg.Wait()
	server.Kill()
	server.Restart()
	mustSwap(t, s, "id", c.Version(), newRecord())
	server.Restart("default_transaction_read_only=on")
	wantState(t, s, "id", driver.Recorded)
	wantRejected("on a standby")
	server.Restart()
	mustSwap(t, s, "new", free, newClaim())
}

// testRepeatedSwapCommits checks that a repeated swap rewrites its row without changing it. The
// first attempt may be visible although its wait for a synchronous standby was interrupted.
func testRepeatedSwapCommits(t *testing.T, server *testenv.PostgresServer) {
	s, c := open(t, server.URL(), "", inTable("repeated")), newClaim()
	mustSwap(t, s, "id", free, c)
	const writer, content = "SELECT xmin::text FROM repeated", "SELECT r::text FROM repeated r"
	firstWriter, firstContent := server.Text(writer), server.Text(content)
	mustSwap(t, s, "id", free, c)
	if server.Text(writer) == firstWriter {
		t.Error("the repeated swap wrote nothing, so it would not wait for a standby")
	}
	if got := server.Text(content); got != firstContent {
		t.Errorf("got row %s, want %s", got, firstContent)
	}
}
