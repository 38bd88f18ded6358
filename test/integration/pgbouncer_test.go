package integration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// bouncerOf starts a PgBouncer with three connections to the server. Somebody has set another
// search_path in each.
func bouncerOf(t *testing.T, server *testenv.PostgresServer, path string) (url string) {
	t.Helper()
	url = testenv.StartPgBouncer(t, server)
	var set func(connections int) error
	set = func(connections int) error {
		if connections == 0 {
			return nil
		}
		return testenv.WithConn(url, func(ctx context.Context, conn *pgx.Conn) error {
			return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, "SET search_path = "+path)
				return errors.Join(err, set(connections-1))
			})
		})
	}
	if err := set(3); err != nil {
		t.Fatal(err)
	}
	return url
}

// Whoever connects, by whatever way: all find the same table. Two users have schemas of their own,
// which come first in their search_path, and a pooler's connections have somebody else's.
func TestPostgresHasOneTable(t *testing.T) {
	t.Parallel()
	server := testenv.StartPostgres(t)
	up := harness.NewUpstream(t, harness.Created)
	at := func(url string) *harness.Proxy {
		s := harness.Store{YAML: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q}", url)}
		return harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	}
	var ways []*harness.Proxy
	for _, user := range []string{"app", "app_clone"} {
		server.Exec(fmt.Sprintf("CREATE ROLE %[1]s SUPERUSER LOGIN; CREATE SCHEMA %[1]s AUTHORIZATION %[1]s", user))
		ways = append(ways, at(strings.Replace(server.URL(), "postgres@", user+"@", 1)))
	}
	server.Exec("CREATE SCHEMA tenant; CREATE TABLE tenant.idempotency_keys (LIKE idemproxy.idempotency_keys INCLUDING ALL)")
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
