package main

import (
	"context"

	"idemproxy/test/testenv"
)

// startRedis starts a Redis server with an append-only file, which by default is synced once a
// second.
func startRedis(ctx context.Context, dir, addr string) (*process, error) {
	redis, err := testenv.NewRedis(dir, testenv.Port(addr), "--appendonly", "yes", "--maxmemory-policy", "noeviction")
	if err != nil {
		return nil, err
	}
	return start(ctx, dir, addr, nil, listens(addr), redis.Command()...)
}

// startPostgres starts a PostgreSQL server with the default settings, which sync every commit to
// disk.
func startPostgres(ctx context.Context, dir, addr string) (*process, error) {
	postgres, err := testenv.NewPostgres(dir, testenv.Port(addr))
	if err != nil {
		return nil, err
	}
	return start(ctx, dir, addr, postgres.Owner(), listens(addr), postgres.Command()...)
}
