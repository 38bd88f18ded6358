package pgstore_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/pgstore"
	"idemproxy/test/support/testenv"
)

func TestLockedRowsBehindPgBouncer(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	testLockedRows(t, server, func(t *testing.T) string { return testenv.StartPgBouncerWithPool(t, server, 5) })
}

func TestLockedRows(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	testLockedRows(t, server, func(*testing.T) string { return server.URL() })
}

// testLockedRows has another session lock ten rows, for which calls keep arriving at two instances.
// Calls for other IDs must succeed meanwhile, and the waiting calls must finish once the locks are
// gone.
func testLockedRows(t *testing.T, server *testenv.PostgresServer, url func(*testing.T) string) {
	const (
		rows    = 10
		live    = "INSERT INTO locks SELECT 'p:' || n, 1, 'holder', now() + interval '1 h', now() + interval '1 h', '' FROM generate_series(0, 9) n"
		expired = "INSERT INTO locks SELECT 'p:' || n, 3, 'holder', now(), now(), '' FROM generate_series(0, 9) n"
	)
	server.Exec(pgstore.Schema("public.locks"))
	for name, c := range map[string]struct{ before, lock string }{
		"select live":    {live, "SELECT FROM locks FOR UPDATE"},
		"update live":    {live, "UPDATE locks SET state = state"},
		"delete live":    {live, "DELETE FROM locks"},
		"select expired": {expired, "SELECT FROM locks FOR UPDATE"},
		"update expired": {expired, "UPDATE locks SET state = state"},
		"delete expired": {expired, "DELETE FROM locks"},
		"insert":         {"", live},
	} {
		t.Run(name, func(t *testing.T) {
			server.Exec("DELETE FROM locks;" + c.before)
			url, config := url(t), func(c *pgstore.Config) { c.Table, c.MaxConns = "public.locks", 10 }
			instances := []*pgstore.Store{open(t, url, "p:", config), open(t, url, "p:", config)}
			unlock := uncommitted(t, server, c.lock)
			var waiting []*swap
			for i := range 6 * rows {
				s, w := instances[i/rows%2], &swap{id: driver.ID(fmt.Sprint(i % rows)), next: newClaim()}
				if c.before == live {
					w.expected = driver.Version{Token: "holder", State: driver.Claimed}
				}
				w.start(t, s)
				waiting = append(waiting, w)

				other, claim := driver.ID(fmt.Sprint("other", i)), newClaim()
				mustSwap(t, s, other, free, claim)
				mustSwap(t, s, other, claim.Version(), newRecord())
				wantState(t, s, other, driver.Recorded)
			}
			unlock()
			won := 0
			for _, w := range waiting {
				if <-w.done; w.err != nil {
					t.Fatalf("Swap(%s) gave up before the calls for other IDs had finished: %v", w.id, w.err)
				} else if w.swapped {
					won++
				}
			}
			if won != rows {
				t.Errorf("got %d successful swaps of %d rows, want one each", won, rows)
			}
		})
	}
}

// An insert cannot skip a lock, so each attempt occupies a connection briefly. The number of
// attempts must not grow with the number of calls for the ID.
func TestOneCallPollsALockedRow(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	server.Exec(pgstore.Schema("public.locks"))
	s := open(t, server.URL(), "p:", inTable("locks"))
	unlock := uncommitted(t, server, "INSERT INTO locks VALUES ('p:id', 1, '', now(), now(), '')")
	attempts := func() int { return strings.Count(server.Log(), "canceling statement") }
	first := &swap{id: "id", next: newClaim()}
	first.start(t, s)
	testenv.Eventually(t, "the first call is polling", func() bool { return attempts() >= 3 })
	const calls = 30
	for range calls {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		_, swapped, err := s.Swap(ctx, "id", free, newClaim())
		if cancel(); swapped || err == nil {
			t.Errorf("Swap = %v, %v; want an error", swapped, err)
		}
	}
	if n := attempts(); n >= calls {
		t.Errorf("got %d attempts on the server for %d calls, want fewer", n, calls)
	}
	unlock()
	wantSwapped(t, first)
	if found, _, err := s.Swap(t.Context(), "id", free, newClaim()); err != nil || found.Token != first.next.Token {
		t.Errorf("Swap after the row was unlocked = %+v, %v; want a conflict with the first claim", found, err)
	}
}
