package pgstore_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/pgstore"
	"idemproxy/test/testenv"
)

func oneRoundTrip(t *testing.T, server *testenv.PostgresServer) {
	shim := testenv.StartShim(t, server.Addr())
	s := open(t, server.URLAt(shim.Addr()), "", func(c *pgstore.Config) { c.MaxConns = 1 })
	c := claim()
	has(t, s, "id", driver.Free) // connects
	for name, call := range map[string]func(){
		"life": func() {
			swap(t, s, "id", free, c)
			swap(t, s, "id", c.Version(), driver.Entry{Lease: time.Hour})
			swap(t, s, "id", c.Version(), record())
			swap(t, s, "id", driver.Version{Token: c.Token, State: driver.Recorded}, driver.Entry{})
		},
		"reads": func() {
			has(t, s, "other", driver.Free)
			for range 2 {
				if _, _, err := s.List(t.Context(), driver.Free, "", 10); err != nil {
					t.Fatal(err)
				}
			}
			_, _, _ = s.Swap(t.Context(), "other", c.Version(), record())
		},
	} {
		before := shim.Trips()
		if call(); shim.Trips()-before != 4 {
			t.Errorf("%s: got %d round trips for 4 calls, want 4", name, shim.Trips()-before)
		}
	}
}

func lostReplies(t *testing.T, server *testenv.PostgresServer) {
	shim := testenv.StartShim(t, server.Addr())
	s := open(t, server.URLAt(shim.Addr()), "", nil)
	has(t, s, "id", driver.Free)
	c := claim()
	shim.LoseReplies("INSERT INTO", 1)
	swap(t, s, "id", free, c)
	shim.LoseReplies("UPDATE", 1)
	swap(t, s, "id", c.Version(), record())
	has(t, s, "id", driver.Recorded)
	shim.LoseReplies("DELETE FROM", 1)
	swap(t, s, "id", driver.Version{Token: c.Token, State: driver.Recorded}, driver.Entry{})
	has(t, s, "id", driver.Free)
	if shim.Lost() != 3 {
		t.Errorf("got %d lost replies, want 3", shim.Lost())
	}
}

// testIdleSessionTimeout checks that the store reconnects after the server closes an idle
// connection.
func idleSessions(t *testing.T, server *testenv.PostgresServer) {
	if server.Query("SELECT current_setting('server_version_num')::bigint") < 140000 {
		t.Skip("this version has no idle_session_timeout")
	}
	server.Exec("CREATE ROLE idler LOGIN SUPERUSER")
	server.Exec("ALTER ROLE idler SET idle_session_timeout = '100ms'")
	s := open(t, strings.Replace(server.URL(), "postgres@", "idler@", 1), "", func(c *pgstore.Config) { c.MaxConns = 1 })
	has(t, s, "id", driver.Free)
	until(t, func() bool { return server.Query("SELECT count(*) FROM pg_stat_activity WHERE usename = 'idler'") == 0 })
	swap(t, s, "id", free, claim())
}

// lockRows locks all rows with the given prefix until unlock is called.
func locked(t *testing.T, server *testenv.PostgresServer, prefix string) (unlock func()) {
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

func replaysTakeNoLock(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	s := open(t, server.URL(), prefix, nil)
	c := claim()
	swap(t, s, "id", free, c)
	unlock := locked(t, server, prefix)
	for _, seen := range []driver.Version{free, {Token: c.Token, State: driver.Recorded}} {
		for _, next := range []driver.Entry{claim(), {}} {
			if found, swapped, err := s.Swap(t.Context(), "id", seen, next); err != nil || swapped || found.Token != c.Token {
				t.Errorf("Swap(%v) = %+v, %v, %v; want a conflict with the claim", seen, found, swapped, err)
			}
		}
	}
	cfg := pgstore.DefaultConfig()
	cfg.URL = setting.Secret(server.URL())
	hasty, err := pgstore.Open(cfg, prefix, 500*time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	defer hasty.Close()
	if _, _, err := hasty.Swap(t.Context(), "id", c.Version(), record()); err == nil || errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("Swap on a locked row: got %v, want an error without ErrNotApplied", err)
	}
	unlock()
	swap(t, s, "id", c.Version(), record())
}

// testExpiryDuringLockWait checks that a renewal fails if the claim expires while the renewal waits
// for a row lock.
func timeAfterWait(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	s := open(t, server.URL(), prefix, nil)
	c := claim()
	c.Lease, c.TTL = time.Second, time.Second
	swap(t, s, "id", free, c)
	unlock := locked(t, server, prefix)
	var renewal sync.WaitGroup
	renewal.Go(func() {
		if found, swapped, err := s.Swap(t.Context(), "id", c.Version(), driver.Entry{Lease: time.Hour}); err != nil || swapped || found.State != driver.Free {
			t.Errorf("renewal = %+v, %v, %v; want a conflict with a free ID", found, swapped, err)
		}
	})
	until(t, func() bool {
		e, err := s.Get(t.Context(), "id")
		return err == nil && e.State == driver.Free
	})
	unlock()
	renewal.Wait()
}

// eventually polls until ok returns true, and fails the test after a minute.
func until(t *testing.T, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("condition not met within a minute")
		}
	}
}

func migrates(t *testing.T, server *testenv.PostgresServer) {
	var all sync.WaitGroup
	for range 8 {
		s := open(t, server.URL(), "", func(c *pgstore.Config) { c.Table = "public.order" })
		for range 2 {
			all.Go(func() {
				if _, swapped, err := s.Swap(t.Context(), driver.ID(driver.NewToken()), free, claim()); err != nil || !swapped {
					t.Errorf("Swap: got %v, %v; want success", swapped, err)
				}
			})
		}
	}
	all.Wait()
	server.Exec(pgstore.Schema("public.order"))
	if n := server.Query(`SELECT count(*) FROM "order"`); n != 16 {
		t.Errorf("got %d rows, want 16", n)
	}
}

func tableByHand(t *testing.T, server *testenv.PostgresServer) {
	server.Exec("CREATE ROLE clerk LOGIN")
	for _, auto := range []bool{false, true} {
		s := open(t, strings.Replace(server.URL(), "postgres@", "clerk@", 1), "", func(c *pgstore.Config) { c.Table, c.AutoMigrate = "mine.keys", auto })
		refused := func() {
			t.Helper()
			_, _, err := s.Swap(t.Context(), "id", free, claim())
			if !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "idemproxy schema postgres") {
				t.Errorf("without a table: got %v, want ErrNotApplied with the schema command", err)
			}
		}
		refused()
		server.Exec(pgstore.Schema("mine.keys"))
		server.Exec("GRANT USAGE ON SCHEMA mine TO clerk; GRANT SELECT, INSERT, UPDATE, DELETE ON mine.keys TO clerk")
		swap(t, s, "id", free, claim())
		server.Exec("DROP TABLE mine.keys")
		refused()
	}
	s := open(t, server.URL(), "", func(c *pgstore.Config) { c.Table = "public.lost" })
	swap(t, s, "id", free, claim())
	server.Exec("DROP TABLE lost")
	if _, swapped, err := s.Swap(t.Context(), "id", free, claim()); swapped || err == nil {
		t.Errorf("Swap after the table was dropped: got %v, %v; want an error", swapped, err)
	}
}

// testPurge checks that a purge skips locked rows without blocking, and deletes them later.
func purges(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	s := open(t, server.URL(), prefix, nil)
	swap(t, s, "stays", free, claim())
	server.Exec(`INSERT INTO idemproxy.idempotency_keys SELECT $1 || n, 3, '', now(), now(), '' FROM generate_series(1, 3) n`, prefix+"locked")
	unlock := locked(t, server, prefix)
	server.Exec(`INSERT INTO idemproxy.idempotency_keys SELECT $1 || n, 3, '', now(), now(), '' FROM generate_series(1, 2000) n`, prefix)
	for range 2 {
		open(t, server.URL(), "", func(c *pgstore.Config) { c.PurgeInterval = 10 * time.Millisecond })
	}
	rows := func() int64 {
		return server.Query("SELECT count(*) FROM idemproxy.idempotency_keys WHERE starts_with(id, $1)", prefix)
	}
	until(t, func() bool { return rows() == 4 })
	unlock()
	until(t, func() bool { return rows() == 1 })
	has(t, s, "stays", driver.Claimed)
}

func fullDisk(t *testing.T, server *testenv.PostgresServer) {
	s := open(t, server.URL(), "", func(c *pgstore.Config) { c.Table = "public.full" })
	c := claim()
	swap(t, s, "id", free, c)
	server.Exec(`CREATE FUNCTION full_disk() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
		RAISE EXCEPTION 'could not extend file: No space left on device' USING ERRCODE = 'disk_full'; END $$;
		CREATE TRIGGER full_disk BEFORE INSERT ON "full" FOR EACH ROW EXECUTE FUNCTION full_disk()`)
	if _, _, err := s.Swap(t.Context(), "new", free, claim()); !errors.Is(err, driver.ErrFull) || !errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("claim on a full disk: got %v, want ErrFull and ErrNotApplied", err)
	}
	swap(t, s, "id", c.Version(), record())
}

func rotatedURL(t *testing.T, server *testenv.PostgresServer) {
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
	has(t, s, "id", driver.Free)
}

func otherPrefixes(t *testing.T, server *testenv.PostgresServer) {
	prefix := newPrefix()
	id := driver.ID(strings.Repeat("x", 43))
	for _, p := range []string{prefix, prefix + "a:", prefix + "z:", "a" + prefix} {
		swap(t, open(t, server.URL(), p, nil), id, free, claim())
	}
	s := open(t, server.URL(), prefix, nil)
	for _, limit := range []int{2, 10} {
		n := 0
		for cursor, more := "", true; more; more = cursor != "" {
			page, next, err := s.List(t.Context(), driver.Free, cursor, limit)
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

// The store opens while the server is down, fails fast, rejects claims on a standby, and recovers
// whenever a primary is available.
func TestRestart(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	server.Stop()
	s := open(t, server.URL(), "", nil)
	refused := func(when string) {
		t.Helper()
		start := time.Now()
		if _, _, err := s.Swap(t.Context(), "new", free, claim()); !errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("%s: got %v, want ErrNotApplied", when, err)
		}
		if d := time.Since(start); d > 10*time.Second {
			t.Errorf("%s: failed after %v, want at most 10s", when, d)
		}
	}
	refused("without a server")
	server.Restart()
	c := claim()
	swap(t, s, "id", free, c)
	var all sync.WaitGroup
	for range 4 { // open several connections for the restart to break
		all.Go(func() { _, _ = s.Get(t.Context(), "id") })
	}
	all.Wait()
	server.Kill()
	server.Restart()
	swap(t, s, "id", c.Version(), record())
	server.Restart("default_transaction_read_only=on")
	has(t, s, "id", driver.Recorded)
	refused("on a standby")
	server.Restart()
	swap(t, s, "new", free, claim())
}
