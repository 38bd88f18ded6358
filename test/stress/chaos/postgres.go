package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/jackc/pgx/v5"

	"idemproxy/test/support/testenv"
)

// postgres sets up a PostgreSQL server with extra settings. By default it syncs every commit.
func postgres(settings ...string) setup {
	return func(s, _ *server) error {
		pg, err := testenv.NewPostgres(s.dir, testenv.Port(s.addr))
		if err != nil {
			return err
		}
		// Raise the connection limit, because each request that a shim delays occupies a
		// connection.
		s.command = pg.Command(append([]string{"max_connections=300"}, settings...)...)
		s.cred, s.ready = pg.Owner(), pg.Ping
		s.fill = func(ctx context.Context, d time.Duration) error {
			s.exitExpected.Store(true) // PostgreSQL exits when it can't write its WAL
			err := s.failWrites(ctx, d)
			s.kill()
			return errors.Join(err, s.start())
		}
		return nil
	}
}

// pgBouncerSettings is formatted with the ports of PostgreSQL and PgBouncer. The pool is smaller
// than the instances' pools together, so that they share server connections. The short timeouts
// keep an outage from lasting much longer than its fault.
const pgBouncerSettings = `[databases]
postgres = host=127.0.0.1 port=%s user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %s
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 10
max_client_conn = 1000
server_connect_timeout = 1
server_login_retry = 1
`

// pgBouncer sets up PgBouncer in transaction mode, in front of the PostgreSQL server db.
func pgBouncer(s, db *server) error {
	program, err := testenv.FindProgram("pgbouncer")
	if err != nil {
		return err
	}
	file := filepath.Join(s.dir, "pgbouncer.ini")
	// Before version 1.21, a cancel request can make PgBouncer exit with status 1 (PgBouncer issues
	// 801 and 822). Restart it then, as a service manager would.
	const supervise = `while "$0" "$1"; [ $? = 1 ]; do sleep 0.1; done`
	// like PostgreSQL, it can't run as root
	s.command, s.cred, s.ready = []string{"sh", "-c", supervise, program, file}, db.cred, testenv.Listens(s.addr)
	return os.WriteFile(file, fmt.Appendf(nil, pgBouncerSettings, port(db.shim.Addr()), port(s.addr)), 0o644)
}

// poolerHealthy returns nil if a query through PgBouncer succeeds.
func poolerHealthy(servers []*server) error {
	return testenv.WithConn(servers[1].postgresURL(), func(ctx context.Context, conn *pgx.Conn) error {
		return conn.Ping(ctx)
	})
}
