package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"idemproxy/test/e2e/harness"
)

// bouncerOf starts a PgBouncer with three connections to the server. Somebody has set another
// search_path in each.
func bouncerOf(t *testing.T, server *harness.PostgresProcess, path string) (url string) {
	t.Helper()
	port, conf := harness.FreePort(), filepath.Join(server.Dir, "pgbouncer.ini")
	harness.WriteFile(t, conf, fmt.Sprintf("[databases]\npostgres = host=127.0.0.1 port=%d user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"+
		"listen_port = %d\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 3\nunix_socket_dir =\n", server.Port, port))
	if err := os.Chmod(conf, 0o644); err != nil { // it is the server's user who reads it
		t.Fatal(err)
	}
	cmd := server.Command("pgbouncer", conf)
	cmd.Path = harness.RequireProgram(t, "pgbouncer")
	harness.StartCommand(t, cmd)
	bouncer := harness.PostgresServer{URL: strings.Replace(server.URL, server.Addr(), harness.LocalAddr(port), 1)}
	harness.Eventually(t, "listening", func() bool {
		return bouncer.WithConn(func(context.Context, *pgx.Conn) error { return nil }) == nil
	})
	var set func(connections int) error
	set = func(connections int) error {
		if connections == 0 {
			return nil
		}
		return bouncer.WithConn(func(ctx context.Context, conn *pgx.Conn) error {
			return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, "SET search_path = "+path)
				return errors.Join(err, set(connections-1))
			})
		})
	}
	if err := set(3); err != nil {
		t.Fatal(err)
	}
	return bouncer.URL
}

// Whoever connects, by whatever way: all find the same table. Two users have schemas of their own,
// which come first in their search_path, and a pooler's connections have somebody else's.
func TestPostgresHasOneTable(t *testing.T) {
	t.Parallel()
	server := harness.StartPostgres(t)
	up := harness.NewUpstream(t, harness.Created)
	at := func(url string) *harness.Proxy {
		s := harness.Store{YAML: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q}", url)}
		return harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	}
	var ways []*harness.Proxy
	for _, user := range []string{"app", "app_clone"} {
		server.Exec(t, fmt.Sprintf("CREATE ROLE %[1]s SUPERUSER LOGIN; CREATE SCHEMA %[1]s AUTHORIZATION %[1]s", user))
		ways = append(ways, at(strings.Replace(server.URL, "postgres@", user+"@", 1)))
	}
	server.Exec(t, "CREATE SCHEMA tenant; CREATE TABLE tenant.idempotency_keys (LIKE idemproxy.idempotency_keys INCLUDING ALL)")
	ways = append(ways, at(bouncerOf(t, server, "tenant")))
	for _, p := range ways {
		req := harness.Request{Key: harness.NewKey(), Body: harness.NewKey()}
		first := p.Send(t, req).WantFresh(t, 201)
		for _, other := range ways {
			other.Send(t, req).WantReplayOf(t, first)
		}
		up.WantBodyExecutions(t, req.Body, 1)
	}
}
