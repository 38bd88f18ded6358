package main

import (
	"context"
	"errors"
	"time"

	"idemproxy/test/testenv"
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
