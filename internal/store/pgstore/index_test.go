package pgstore_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/pgstore"
	"idemproxy/test/support/testenv"
)

// wantUnknownPages checks that a listing finds all 5 unknown outcomes in the given number of pages.
func wantUnknownPages(t *testing.T, s *pgstore.Store, want int) {
	t.Helper()
	found, pages := 0, 0
	for cursor := ""; pages == 0 || cursor != ""; pages++ {
		page, next, err := s.List(t.Context(), driver.OnlyUnknown, cursor, 500)
		if err != nil {
			t.Fatal(err)
		}
		found, cursor = found+len(page), next
	}
	if found != 5 || pages != want {
		t.Fatalf("found %d unknown outcomes in %d pages, want 5 in %d", found, pages, want)
	}
}

// TestPartialIndex has its own server, because a concurrent index build waits for all transactions.
func TestPartialIndex(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	s := open(t, server.URL(), "p:", nil)
	wantState(t, s, "id", driver.Free) // creates the table
	server.Exec(`INSERT INTO idemproxy.idempotency_keys SELECT 'p:' || rpad(md5(n::text), 43, 'x'),
		CASE WHEN n <= 5 THEN 1 + n % 2 ELSE 3 END, '', now(), now() + interval '1 hour', '' FROM generate_series(1, 4999) n`)
	advised := func() bool {
		s := open(t, server.URL(), "p:", func(c *pgstore.Config) { c.AutoMigrate = false })
		warnings, _ := s.Check(t.Context())
		advisory := slices.ContainsFunc(warnings, func(w driver.Warning) bool { return w.Advisory })
		if settings, _, err := s.Inspect(t.Context()); err != nil || (len(settings) > 1) != advisory {
			t.Errorf("Inspect returned %q, %v, but Check returned %v", settings, err, warnings)
		}
		return advisory
	}
	schema := pgstore.Schema("idemproxy.idempotency_keys")
	for _, damage := range []string{
		"DROP INDEX idemproxy.idempotency_keys_unfinished",
		// an interrupted build
		"UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'idemproxy.idempotency_keys_unfinished'::regclass",
	} {
		if wantUnknownPages(t, s, 1); advised() {
			t.Fatal("got a warning although the index exists")
		}
		server.Exec(damage)
		server.Exec(schema) // must not build the index, which would block writes
		if wantUnknownPages(t, s, 10); !advised() {
			t.Fatal("got no warning although the index is missing")
		}
		for line := range strings.Lines(schema) {
			if statement, ok := strings.CutPrefix(line, "--   "); ok {
				server.Exec(statement)
			}
		}
	}
	wantUnknownPages(t, s, 1)

	// If a query with the index times out, the listing continues without it. This policy stalls
	// every query that skips the records.
	server.Exec(`CREATE ROLE reader LOGIN; GRANT USAGE ON SCHEMA idemproxy TO reader; GRANT SELECT ON idemproxy.idempotency_keys TO reader;
		CREATE FUNCTION slow(state smallint) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
			IF state = 3 THEN PERFORM set_config('test.saw_record', 'yes', true);
			ELSIF current_setting('test.saw_record', true) IS DISTINCT FROM 'yes' THEN PERFORM pg_sleep(60); END IF;
			RETURN true; END $$;
		ALTER TABLE idemproxy.idempotency_keys ENABLE ROW LEVEL SECURITY;
		CREATE POLICY slow ON idemproxy.idempotency_keys USING (slow(state))`)
	c := pgstore.DefaultConfig()
	c.URL = setting.Secret(strings.Replace(server.URL(), "postgres@", "reader@", 1))
	reader, err := pgstore.Open(c, "p:", 5*time.Second, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	wantState(t, reader, "id", driver.Free)
	wantUnknownPages(t, reader, 10)
}

// startUnindexed starts a server whose table has no index of failures. It holds 4,994 successes and
// five failures.
func startUnindexed(t *testing.T) *testenv.PostgresServer {
	t.Helper()
	server := testenv.StartPostgres(t)
	server.Exec(pgstore.Schema("idemproxy.idempotency_keys"))
	server.Exec(`DROP INDEX idemproxy.idempotency_keys_failed;
		INSERT INTO idemproxy.idempotency_keys SELECT 'p:' || rpad(md5(n::text), 43, 'x'), 3, '',
		now() + CASE WHEN n <= 5 THEN interval '0' ELSE '1 hour' END, now() + interval '1 hour', '' FROM generate_series(1, 4999) n`)
	return server
}

// failurePages checks that a listing finds the five failures, and returns the number of its pages.
func failurePages(t *testing.T, s *pgstore.Store) (pages int) {
	t.Helper()
	found := 0
	for cursor := ""; pages == 0 || cursor != ""; pages++ {
		page, next, err := s.List(t.Context(), driver.MayHaveFailed, cursor, 500)
		if err != nil {
			t.Fatal(err)
		}
		found += len(page)
		cursor = next
	}
	if found != 5 {
		t.Fatalf("found %d failures, want 5", found)
	}
	return pages
}

// beginWrite opens a transaction that every index build must wait for, and returns a function that
// ends it.
func beginWrite(t *testing.T, server *testenv.PostgresServer) (end func()) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), server.URL())
	if err != nil {
		t.Fatal(err)
	}
	end = func() { _ = conn.Close(context.Background()) }
	t.Cleanup(end)
	if _, err := conn.Exec(t.Context(), "BEGIN; LOCK idemproxy.idempotency_keys IN ROW EXCLUSIVE MODE"); err != nil {
		t.Fatal(err)
	}
	return end
}

func awaitBuild(t *testing.T, server *testenv.PostgresServer) {
	t.Helper()
	testenv.Eventually(t, "a build to wait", func() bool {
		return server.Query("SELECT count(*) FROM pg_stat_progress_create_index WHERE phase LIKE 'waiting%'") == 1
	})
}

// advice returns the advisory warning of Check, or "".
func advice(t *testing.T, s *pgstore.Store) string {
	warnings, _ := s.Check(t.Context())
	for _, w := range warnings {
		if w.Advisory {
			return w.Text
		}
	}
	return ""
}

func TestIndexIsAdded(t *testing.T) {
	t.Parallel()
	server := startUnindexed(t)
	endWrite := beginWrite(t, server)
	var instances []*pgstore.Store
	for range 3 {
		s := open(t, server.URL(), "p:", func(c *pgstore.Config) { c.MaxConns = 1 })
		if text := advice(t, s); text != "" {
			t.Errorf("got advice for an index that the store adds itself: %s", text)
		}
		instances = append(instances, s)
	}

	// A waiting build blocks no call, even of the instance that runs it.
	awaitBuild(t, server)
	for _, s := range instances {
		mustSwap(t, s, driver.ID(driver.NewToken()), free, newClaim())
		if pages := failurePages(t, s); pages < 10 {
			t.Errorf("got %d pages from an unfinished index, want a scan", pages)
		}
	}

	// An interrupted build leaves an invalid index, which the next attempt replaces.
	server.Exec("SELECT pg_terminate_backend(pid) FROM pg_stat_progress_create_index")
	endWrite()
	for _, s := range instances {
		testenv.Eventually(t, "the index", func() bool { return failurePages(t, s) == 1 && advice(t, s) == "" })
	}
}

func TestIndexNeedsOwner(t *testing.T) {
	t.Parallel()
	server := startUnindexed(t)
	server.Exec(`CREATE ROLE writer LOGIN; GRANT USAGE ON SCHEMA idemproxy TO writer;
		GRANT SELECT, INSERT, UPDATE, DELETE ON idemproxy.idempotency_keys TO writer`)
	s := open(t, strings.Replace(server.URL(), "postgres@", "writer@", 1), "p:", nil)
	testenv.Eventually(t, "advice", func() bool { return strings.Contains(advice(t, s), "must be owner") })

	// The user can still mark a success, and the listing skips it.
	success := newRecord()
	success.Token = driver.NewToken()
	success.Mark = driver.Success
	mustSwap(t, s, driver.ID(strings.Repeat("a", 43)), free, success)
	failurePages(t, s)
}

// A build must give up the only connection of a pooler.
func TestIndexBuildYieldsToPgBouncerClients(t *testing.T) {
	t.Parallel()
	server := startUnindexed(t)
	c := pgstore.DefaultConfig()
	c.URL = setting.Secret(testenv.StartPgBouncerWithPool(t, server, 1))
	s, err := pgstore.Open(c, "p:", 5*time.Second, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	endWrite := beginWrite(t, server)
	advice(t, s)
	awaitBuild(t, server)
	mustSwap(t, s, "id", free, newClaim())
	endWrite()
	testenv.Eventually(t, "the index", func() bool { return failurePages(t, s) == 1 })
}

// A script that waited for the build's lock would block every write behind it.
func TestSchemaDoesNotWaitForIndexBuild(t *testing.T) {
	t.Parallel()
	server := startUnindexed(t)
	s := open(t, server.URL(), "p:", nil)
	endWrite := beginWrite(t, server)
	defer endWrite()
	advice(t, s)
	awaitBuild(t, server)

	server.Exec("SET lock_timeout = '100ms';" + pgstore.Schema("idemproxy.idempotency_keys"))
	mustSwap(t, s, "id", free, newClaim())
}

// TestEmptiedIndexIsUsed covers a table whose unmarked rows have expired. Its index of failures is
// then large and almost empty, and looks expensive to the planner.
func TestEmptiedIndexIsUsed(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	server.Exec(pgstore.Schema("idemproxy.idempotency_keys"))
	server.Exec(`INSERT INTO idemproxy.idempotency_keys SELECT 'p:' || rpad(md5(n::text), 43, 'x'), 3, '',
		now(), now() + interval '1 hour', '' FROM generate_series(1, 20000) n;
		UPDATE idemproxy.idempotency_keys SET lease_until = expires_at
		WHERE id NOT IN (SELECT id FROM idemproxy.idempotency_keys LIMIT 5)`)
	server.Exec("VACUUM ANALYZE idemproxy.idempotency_keys")

	s := open(t, server.URL(), "p:", nil)
	failurePages(t, s)
	_ = s.Close() // a session reports its statistics when it ends
	testenv.Eventually(t, "a scan of the index", func() bool {
		return server.Query("SELECT idx_scan FROM pg_stat_user_indexes WHERE indexrelname = 'idempotency_keys_failed'") > 0
	})
}

// TestUnawareWriterRemovesMark changes a success as a version that doesn't know the mark does: it
// sets either the TTL or the lease, and keeps the other.
func TestUnawareWriterRemovesMark(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	for _, column := range []string{"expires_at", "lease_until"} {
		s := open(t, server.URL(), "", nil)
		success := newRecord()
		success.Token = driver.NewToken()
		success.Mark = driver.Success
		mustSwap(t, s, driver.ID(strings.Repeat("a", 43)), free, success)
		for want := range 2 {
			if page, _, err := s.List(t.Context(), driver.MayHaveFailed, "", 10); err != nil || len(page) != want {
				t.Fatalf("after %d changes of %s: got %d entries, %v", want, column, len(page), err)
			}
			server.Exec("UPDATE idemproxy.idempotency_keys SET data = 'error', " + column + " = clock_timestamp() + interval '1 hour'")
		}
	}
}

// TestListingOfErrorsReadsNoDecline covers a table with the index of errors, and one whose owner
// has not added it yet.
func TestListingOfErrorsReadsNoDecline(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	server.Exec(pgstore.Schema("idemproxy.idempotency_keys"))
	server.Exec(`INSERT INTO idemproxy.idempotency_keys SELECT 'p:' || rpad(md5(n::text), 43, 'x'), 3, '',
		now() + CASE WHEN n <= 3 THEN interval '0' ELSE interval '1 hour' + n % 2 * interval '1 ms' END,
		now() + interval '1 hour', '' FROM generate_series(1, 20000) n`)
	server.Exec("VACUUM ANALYZE idemproxy.idempotency_keys")
	listErrors := func() (pages int) {
		s := open(t, server.URL(), "p:", func(c *pgstore.Config) { c.AutoMigrate = false })
		defer s.Close() // a session reports its statistics when it ends
		found := 0
		for cursor := ""; pages == 0 || cursor != ""; pages++ {
			page, next, err := s.List(t.Context(), driver.MayBeServerError, cursor, 500)
			if err != nil {
				t.Fatal(err)
			}
			found += len(page)
			cursor = next
		}
		if found != 3 {
			t.Fatalf("found %d errors, want 3", found)
		}
		return pages
	}

	listErrors()
	testenv.Eventually(t, "a scan of the index", func() bool {
		return server.Query("SELECT idx_scan FROM pg_stat_user_indexes WHERE indexrelname = 'idempotency_keys_errors'") > 0
	})
	if rows := server.Query("SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables"); rows != 3 {
		t.Errorf("the listing read %d rows, want 3", rows)
	}

	server.Exec("DROP INDEX idemproxy.idempotency_keys_errors")
	if pages := listErrors(); pages > 10000/500+1 {
		t.Errorf("got %d pages, want the index of failures to skip the successes", pages)
	}
}

// Internal entries, such as the parts of large responses, can far outnumber the failures.
func TestListingOfFailuresReadsNoInternalEntry(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	s := open(t, server.URL(), "p:", nil)
	write := func(id driver.ID) {
		record := newRecord()
		record.Token = driver.NewToken()
		mustSwap(t, s, id, free, record)
	}
	write(driver.ID(strings.Repeat("a", 43)))
	for range 200 {
		write(driver.ID("." + driver.NewToken() + ".1"))
	}

	for _, filter := range []driver.Filter{driver.MayHaveFailed, driver.MayBeServerError} {
		// Internal IDs sort first, so they would fill the page.
		page, next, err := s.List(t.Context(), filter, "", 10)
		if err != nil || len(page) != 1 || next != "" {
			t.Errorf("filter %d: got %d entries, cursor %q, and error %v; want the one error", filter, len(page), next, err)
		}
	}
}
