package pgstore_test

import (
	"slices"
	"strings"
	"testing"
	"time"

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
		page, next, err := s.List(t.Context(), driver.Unknown, cursor, 500)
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
		s := open(t, server.URL(), "p:", nil)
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
	reader, err := pgstore.Open(c, "p:", 5*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	wantState(t, reader, "id", driver.Free)
	wantUnknownPages(t, reader, 10)
}
