package stores

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A laggyRelay is a TCP relay that delays each new connection. It can also blackhole its existing
// connections, so that they stay open but carry no data. New connections still work.
type laggyRelay struct {
	addr string
	// count is the number of connections accepted so far. Connections are numbered from 1, and
	// those numbered up to and including lost are blackholed.
	count, lost atomic.Int64
}

func newLaggyRelay(t *testing.T, target string, delay time.Duration) *laggyRelay {
	t.Helper()
	l := harness.Listen(t)
	t.Cleanup(func() { l.Close() })
	relay := &laggyRelay{addr: l.Addr().String()}
	serve := func(client net.Conn) {
		n := relay.count.Add(1)
		time.Sleep(delay)
		server, err := net.Dial("tcp", target)
		if err != nil {
			client.Close()
			return
		}
		t.Cleanup(func() { client.Close(); server.Close() })
		pipe := func(to io.Writer, from io.Reader) {
			for buf := make([]byte, 64<<10); ; {
				got, err := from.Read(buf)
				if relay.lost.Load() >= n {
					return
				}
				if _, werr := to.Write(buf[:got]); err != nil || werr != nil {
					client.Close()
					server.Close()
					return
				}
			}
		}
		go pipe(server, client)
		pipe(client, server)
	}
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			go serve(client)
		}
	}()
	return relay
}

func TestPostgresSlowToConnect(t *testing.T) {
	t.Parallel()
	for _, delay := range []time.Duration{90 * time.Millisecond, 300 * time.Millisecond, time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			t.Parallel()
			s := harness.PostgresStore(t)
			s = s.Via(newLaggyRelay(t, s.Addr, delay).addr, 500*time.Millisecond)
			up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			first := p.SendUntilFinal(t, req).WantFresh(t, 201)
			p.SendUntilFinal(t, req).WantReplayOf(t, first)
			up.WantExecutions(t, 1)
		})
	}
}

// TestBlackholedStoreConnection covers a server that disappears without closing its connections. A
// dead connection must not keep its slot in the pool and block a new one.
func TestBlackholedStoreConnection(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
		relay := newLaggyRelay(t, s.Addr, 0)
		size := map[string]string{"redis": "pool_size: 1", "postgres": "max_conns: 1"}[s.Kind]
		up, p := harness.StartWithUpstream(t, s.Via(relay.addr, 2*time.Second, size), harness.Created, harness.PaymentsRoute)
		// Only a PostgreSQL connection whose latest transaction took less than half of the timeout
		// is replaced promptly.
		p.SendUntilFinal(t, harness.Request{Key: harness.NewKey(), Body: "warm"}).WantFresh(t, 201)
		relay.lost.Store(relay.count.Load())
		start := time.Now()
		p.SendUntilFinal(t, harness.Request{Key: harness.NewKey(), Body: "x"}).WantFresh(t, 201)
		// The limit is below the 15 seconds that pgx would wait for the dead connection to close.
		if d := time.Since(start); d > 10*time.Second {
			t.Errorf("reconnecting took %v, want at most 10s", d)
		}
		up.WantBodyExecutions(t, "x", 1)
	})
}

// TestPostgresAlternatingUsers covers password rotation with two alternating users, each with a
// personal schema at the front of its search_path. With the setup from docs/operations/stores.md,
// the user that created the table can be dropped.
func TestPostgresAlternatingUsers(t *testing.T) {
	t.Parallel()
	server := harness.SharedPostgres(t)
	name := func(s string) string { return strings.ReplaceAll(harness.Unique(s), "-", "_") }
	owner, first, second, schema := name("owner"), name("first"), name("second"), name("schema")
	server.Exec(t, fmt.Sprintf(`CREATE ROLE %[1]q LOGIN PASSWORD 'x'; CREATE SCHEMA %[1]q AUTHORIZATION %[1]q;
		CREATE ROLE %[2]q LOGIN PASSWORD 'x'; CREATE SCHEMA %[2]q AUTHORIZATION %[2]q`, first, second))
	page, err := os.ReadFile("../../../docs/operations/stores.md")
	if err != nil {
		t.Fatal(err)
	}
	_, sql, _ := strings.Cut(string(page), "\n```sql untested: TestPostgresAlternatingUsers runs it\n")
	sql, _, _ = strings.Cut(sql, "```")
	server.Exec(t, strings.NewReplacer("idemproxy", schema, "app", owner, "payments_a", first, "payments_b", second).Replace(sql))
	up := harness.NewUpstream(t, harness.Created)
	startAs := func(user string) *harness.Proxy {
		u, err := url.Parse(server.URL)
		if err != nil {
			t.Fatal(err)
		}
		u.User = url.UserPassword(user, "x")
		s := harness.Store{YAML: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q, table: %s.keys}", u, schema)}
		return harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	}
	a, b := startAs(first), startAs(second)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	recorded := a.Send(t, req).WantFresh(t, 201)
	b.Send(t, req).WantReplayOf(t, recorded)
	a.Stop()
	server.Exec(t, fmt.Sprintf("DROP SCHEMA %[1]q; DROP ROLE %[1]q", first))
	b.Send(t, req).WantReplayOf(t, recorded)
	b.SendAndReplay(t, harness.Request{Key: harness.NewKey(), Body: "y"}, 201)
	up.WantExecutions(t, 2)
}

// TestPostgresWithoutSynchronousCommit verifies that acknowledged writes survive a crash even if
// the server's default is synchronous_commit=off.
func TestPostgresWithoutSynchronousCommit(t *testing.T) {
	t.Parallel()
	settings := []string{"synchronous_commit=off", "wal_writer_delay=10s"}
	server := testenv.StartPostgres(t, settings...)
	up, p := harness.StartWithUpstream(t, harness.PostgresStoreOn(server, 30*time.Second), harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.Send(t, req).WantFresh(t, 201)
	server.Kill()
	server.Restart(settings...)
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

// TestPostgresPurgeFailureIsCounted verifies that failed purges show up in the metrics, so that
// expired entries can't fill the disk unnoticed.
func TestPostgresPurgeFailureIsCounted(t *testing.T) {
	t.Parallel()
	server, schema := harness.SharedPostgres(t), strings.ReplaceAll(harness.Unique("kept"), "-", "_")
	s := harness.Store{YAML: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q, table: %s.keys, purge_interval: 100ms}", server.URL, schema)}
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: "http://127.0.0.1:1", Routes: harness.PaymentsRoute})
	server.Exec(t, fmt.Sprintf(`CREATE FUNCTION %[1]s.keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no'; END $$;
		CREATE TRIGGER keep BEFORE DELETE ON %[1]s.keys EXECUTE FUNCTION %[1]s.keep()`, schema))
	p.AwaitMetricAtLeast(t, `store_failures_total{op="purge"}`, 1)
}

// newRole creates a login role and a schema with the same name and returns that name.
func newRole(t *testing.T, s harness.Postgres) string {
	t.Helper()
	role := strings.ReplaceAll(harness.Unique("role"), "-", "_")
	s.Exec(t, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD 'x'; CREATE SCHEMA %[1]s AUTHORIZATION %[1]s", role))
	return role
}

// storeAs returns a store that logs in as role and keeps its table in schema.
func storeAs(t *testing.T, s harness.Postgres, role, schema string) harness.Store {
	t.Helper()
	u, err := url.Parse(s.URL)
	if err != nil {
		t.Fatal(err)
	}
	u.User = url.UserPassword(role, "x")
	return harness.Store{YAML: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q, table: %s.keys, max_conns: 4, purge_interval: 100ms}", u, schema)}
}

func TestPostgresSessionSettings(t *testing.T) {
	t.Parallel()
	server := harness.SharedPostgres(t)
	for _, setting := range []string{
		"DateStyle='SQL, DMY'", "IntervalStyle=iso_8601", "TimeZone='Asia/Kathmandu'", "bytea_output=escape",
		"client_encoding=SJIS", "standard_conforming_strings=off", `search_path="$user",pg_catalog`,
		"default_transaction_isolation=serializable",
	} {
		t.Run(strings.Split(setting, "=")[0], func(t *testing.T) {
			role := newRole(t, server)
			server.Exec(t, fmt.Sprintf(`ALTER ROLE %[1]s SET %[2]s;
				CREATE FUNCTION %[1]s.clock_timestamp() RETURNS timestamptz LANGUAGE sql AS 'SELECT NULL::timestamptz'`, role, setting))
			up, p := harness.StartWithUpstream(t, storeAs(t, server, role, role), harness.Text(201, "\x00\\'\xff"), harness.PaymentsRoute)
			var all []harness.Pending
			for range 20 {
				req := harness.Request{Key: harness.NewKey()}
				all = append(all, p.SendAsync(req), p.SendAsync(req), p.SendAsync(req))
			}
			for _, sent := range all {
				if res := sent.Wait(t); res.Status != 201 {
					res.WantRejected(t, 409, "in_progress")
				}
			}
			p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
			up.WantExecutions(t, 21)

			server.Exec(t, "UPDATE "+role+".keys SET expires_at = now()")
			harness.Eventually(t, "the expired rows are purged", func() bool {
				return len(server.QueryStrings(t, "SELECT id FROM "+role+".keys WHERE id NOT LIKE '%:.%'")) == 0
			})
			p.AwaitMetrics(t, map[string]float64{`store_failures_total{op="purge"}`: 0, `store_failures_total{op="complete"}`: 0})
		})
	}
}

func TestPostgresPermissionErrorNamesTheRemedy(t *testing.T) {
	t.Parallel()
	server := harness.SharedPostgres(t)
	owner, rotated := newRole(t, server), newRole(t, server)
	up, before := harness.StartWithUpstream(t, storeAs(t, server, owner, owner), harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey()}
	first := before.Send(t, req).WantFresh(t, 201)

	p := harness.Start(t, harness.Config{Store: storeAs(t, server, rotated, owner), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	p.Send(t, req).WantRejected(t, 503, "store_unavailable")
	p.AwaitLog(t, "permission denied for schema", "GRANT <owner> TO <this user>")
	server.Exec(t, "GRANT "+owner+" TO "+rotated)
	p.Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}
