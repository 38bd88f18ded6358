package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"
)

// Sentinels, poolers and lists of hosts lead to a store's server.

// sentinelOf starts a Sentinel with a password that knows a master, as "m", and its replica.
func sentinelOf(t *testing.T, master *redisProcess, password string) (addr string) {
	t.Helper()
	port, file := freePort(), filepath.Join(t.TempDir(), "sentinel.conf")
	write(t, file, fmt.Sprintf("port %d\nrequirepass %s\nsentinel monitor m 127.0.0.1 %d 1\n"+
		"sentinel down-after-milliseconds m 6000\nsentinel failover-timeout m 3000\n", port, password, master.port))
	startCommand(t, exec.Command("redis-server", file, "--sentinel"))
	c := redis.NewClient(&redis.Options{Addr: local(port), Password: password})
	defer c.Close()
	eventually(t, "known to the Sentinel", func() bool {
		return strings.Contains(fmt.Sprint(c.Do(t.Context(), "sentinel", "replicas", "m").Val()), "master-link-status:ok")
	})
	return local(port)
}

func TestSentinelsWithPasswords(t *testing.T) {
	t.Parallel()
	master := startProcess(t)
	replica := replicaOf(t, master)
	for _, s := range []*redisProcess{master, replica} {
		s.do("acl", "setuser", "app", "on", ">password-of-redis", "~*", "&*", "+@all")
	}
	sentinel := sentinelOf(t, master, "password-of-sentinels")
	up, p := startBoth(t, storage{yaml: fmt.Sprintf(`type: redis, timeout: 5s, redis: {addresses: [%q], master_name: m,
		username: app, password: password-of-redis, sentinel: {password: password-of-sentinels}}`, sentinel)}, created, payments)
	req := request{key: newKey(), body: "x"}
	first := p.twice(t, req, 201)
	master.do("set", "last", 1)
	eventually(t, "replicated", func() bool { return replica.do("exists", "last") == int64(1) })
	master.kill()
	p.settled(t, req).replays(t, first)
	p.settled(t, request{key: newKey(), body: "y"}).fresh(t, 201)
	up.executed(t, "x", 1)
	up.executed(t, "y", 1)
}

// bouncerOf starts a PgBouncer with three connections to the server. Somebody has set another
// search_path in each.
func bouncerOf(t *testing.T, server *postgresProcess, path string) (url string) {
	t.Helper()
	port, conf := freePort(), filepath.Join(server.dir, "pgbouncer.ini")
	write(t, conf, fmt.Sprintf("[databases]\npostgres = host=127.0.0.1 port=%d user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"+
		"listen_port = %d\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 3\nunix_socket_dir =\n", server.port, port))
	if err := os.Chmod(conf, 0o644); err != nil { // it is the server's user who reads it
		t.Fatal(err)
	}
	cmd := server.command("pgbouncer", conf)
	cmd.Path = needCommand(t, "pgbouncer")
	startCommand(t, cmd)
	bouncer := postgresServer{url: strings.Replace(server.url, server.addr(), local(port), 1)}
	eventually(t, "listening", func() bool {
		return bouncer.ask(func(context.Context, *pgx.Conn) error { return nil }) == nil
	})
	var set func(connections int) error
	set = func(connections int) error {
		if connections == 0 {
			return nil
		}
		return bouncer.ask(func(ctx context.Context, conn *pgx.Conn) error {
			return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, "SET search_path = "+path)
				return errors.Join(err, set(connections-1))
			})
		})
	}
	if err := set(3); err != nil {
		t.Fatal(err)
	}
	return bouncer.url
}

// Whoever connects, by whatever way: all find the same table. Two users have schemas of their own,
// which come first in their search_path, and a pooler's connections have somebody else's.
func TestPostgresHasOneTable(t *testing.T) {
	t.Parallel()
	server := startPostgresProcess(t)
	up := newUpstream(t, created)
	at := func(url string) *proxy {
		s := storage{yaml: fmt.Sprintf("type: postgres, timeout: 30s, postgres: {url: %q}", url)}
		return start(t, setup{store: s, upstream: up.url, routes: payments})
	}
	var ways []*proxy
	for _, user := range []string{"app", "app_clone"} {
		server.exec(t, fmt.Sprintf("CREATE ROLE %[1]s SUPERUSER LOGIN; CREATE SCHEMA %[1]s AUTHORIZATION %[1]s", user))
		ways = append(ways, at(strings.Replace(server.url, "postgres@", user+"@", 1)))
	}
	server.exec(t, "CREATE SCHEMA tenant; CREATE TABLE tenant.idempotency_keys (LIKE idemproxy.idempotency_keys INCLUDING ALL)")
	ways = append(ways, at(bouncerOf(t, server, "tenant")))
	for _, p := range ways {
		req := request{key: newKey(), body: newKey()}
		first := p.send(t, req).fresh(t, 201)
		for _, other := range ways {
			other.send(t, req).replays(t, first)
		}
		up.executed(t, req.body, 1)
	}
}

// The first of two hosts fails and comes back as a standby: it is the second that takes claims.
func TestPostgresOfTwoHosts(t *testing.T) {
	t.Parallel()
	primary := startPostgresProcess(t)
	standby := standbyOf(t, primary)
	s := postgresVia(primary, storeTimeout).via(primary.addr()+","+standby.addr(), storeTimeout)
	up, p := startBoth(t, s, created, payments)
	req := request{key: newKey(), body: "x"}
	first := p.twice(t, req, 201)
	primary.kill()
	standby.exec(t, "SELECT pg_promote()")
	p.settled(t, req).replays(t, first)
	write(t, filepath.Join(primary.data(), "standby.signal"), "")
	primary.start()
	for range 5 {
		standby.exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()")
		next := request{key: newKey(), body: newKey()}
		recorded := p.settled(t, next).fresh(t, 201)
		p.settled(t, next).replays(t, recorded)
		up.executed(t, next.body, 1)
	}
	up.executed(t, "x", 1)
}
