package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

// A storeSetup starts the servers of a subject's store and adds them to s.servers. idemproxy
// connects to the last one.
type storeSetup func(ctx context.Context, b *bench, s *subject) error

// redisServer sets up a Redis server with an append-only file and the given appendfsync policy.
func redisServer(appendfsync string) storeSetup {
	return func(ctx context.Context, b *bench, s *subject) error {
		return b.startRedis(ctx, s, "--appendfsync", appendfsync)
	}
}

func (b *bench) startRedis(ctx context.Context, s *subject, args ...string) error {
	dir, addr, err := b.allocate(fmt.Sprintf("%s-redis%d", s.name, len(s.servers)))
	if err != nil {
		return err
	}
	server, err := testenv.NewRedis(dir, testenv.Port(addr), append(args, "--appendonly", "yes", "--maxmemory-policy", "noeviction")...)
	if err != nil {
		return err
	}
	p, err := start(ctx, dir, addr, nil, testenv.Listens(addr), server.Command()...)
	s.servers = append(s.servers, p)
	return b.track(p, err)
}

// redisCluster sets up a Redis Cluster of three masters, which sync once a second.
func redisCluster(ctx context.Context, b *bench, s *subject) error {
	for _, slots := range []string{"0 5460", "5461 10922", "10923 16383"} {
		bus := strconv.Itoa(testenv.FreePort())
		if err := b.startRedis(ctx, s, "--cluster-enabled", "yes", "--cluster-port", bus); err != nil {
			return err
		}
		addr := s.server().addr
		_, err1 := redisDo(ctx, addr, "CLUSTER ADDSLOTSRANGE "+slots)
		_, err2 := redisDo(ctx, s.servers[0].addr, fmt.Sprintf("CLUSTER MEET 127.0.0.1 %d %s", testenv.Port(addr), bus))
		if err := errors.Join(err1, err2); err != nil {
			return fmt.Errorf("form the Redis Cluster: %w", err)
		}
	}

	for _, node := range s.servers {
		err := node.Await(func() error {
			info, err := redisDo(ctx, node.addr, "CLUSTER INFO")
			if err == nil && !strings.Contains(info, "cluster_state:ok") {
				return errors.New("the Redis Cluster is down")
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// redisDo sends a command, whose arguments are separated by spaces, and returns the reply.
func redisDo(ctx context.Context, addr, command string) (string, error) {
	client := redis.NewClient(&redis.Options{Addr: addr, Protocol: 2, MaxRetries: -1})
	defer client.Close()
	var args []any
	for arg := range strings.FieldsSeq(command) {
		args = append(args, arg)
	}
	reply, err := client.Do(ctx, args...).Result()
	return fmt.Sprint(reply), err
}

// postgresServer sets up a PostgreSQL server with the default settings, which sync every commit.
func postgresServer(ctx context.Context, b *bench, s *subject) error {
	_, err := b.startPostgres(ctx, s)
	return err
}

func (b *bench) startPostgres(ctx context.Context, s *subject) (*testenv.Postgres, error) {
	dir, addr, err := b.allocate(s.name + "-postgres")
	if err != nil {
		return nil, err
	}
	server, err := testenv.NewPostgres(dir, testenv.Port(addr))
	if err != nil {
		return nil, err
	}
	p, err := start(ctx, dir, addr, server.Owner(), server.Ping, server.Command()...)
	s.servers = append(s.servers, p)
	return server, b.track(p, err)
}

// pgBouncer sets up PostgreSQL behind PgBouncer in transaction mode.
func pgBouncer(ctx context.Context, b *bench, s *subject) error {
	const poolSize = 20 // PgBouncer's default
	server, err := b.startPostgres(ctx, s)
	if err != nil {
		return err
	}
	dir, addr, err := b.allocate(s.name + "-pooler")
	if err != nil {
		return err
	}
	command, err := server.PgBouncerCommand(testenv.Port(addr), poolSize)
	if err != nil {
		return err
	}
	p, err := start(ctx, dir, addr, server.Owner(), testenv.Listens(addr), command...)
	s.servers = append(s.servers, p)
	return b.track(p, err)
}

// startStore starts the subject's store servers, if it has any, and returns the address that
// idemproxy connects to.
func (b *bench) startStore(ctx context.Context, s *subject) (string, error) {
	if s.setup == nil {
		return "", nil
	}
	if err := s.setup(ctx, b, s); err != nil {
		return "", err
	}
	if !s.remote {
		return s.server().addr, nil
	}
	dir, addr, err := b.allocate(s.name + "-relay")
	if err != nil {
		return "", err
	}
	return addr, b.track(start(ctx, dir, addr, nil, testenv.Listens(addr), b.self, "relay", addr, s.server().addr))
}
