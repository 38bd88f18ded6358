package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/jackc/pgx/v5"

	"idemproxy/test/support/testenv"
)

// standby is the topology of a PostgreSQL primary and its synchronous standby. It acts as a
// failover manager would, such as Patroni with synchronous_mode_strict: a new primary commits
// nothing until the former one has become its standby.
type standby struct{}

func standbySetups() []setup {
	// "walreceiver" is the default name of a standby; "*" would also match pg_basebackup
	server := postgres("synchronous_standby_names=walreceiver", "wal_keep_size=512MB", "wal_retrieve_retry_interval=200ms")
	return []setup{server, server}
}

// attachStandby makes the second of two new servers a standby of the first.
func attachStandby(servers []*server) error { return servers[1].cloneFrom(servers[0]) }

func (standby) shard(servers []*server, _ *rand.Rand) (shard, error) {
	for i, s := range servers {
		if s.holds("NOT pg_is_in_recovery()") == nil {
			return shard{master: s, replicas: []*server{servers[1-i]}}, nil
		}
	}
	return shard{}, errors.New("no server is a primary")
}

func (t standby) switchOver(s shard) error {
	s.master.exitExpected.Store(true)
	s.master.Stop(syscall.SIGINT, testenv.Timeout) // a fast shutdown
	return errors.Join(t.takeOver(s), t.rejoin(s))
}

func (standby) takeOver(s shard) error { return s.replicas[0].holds("pg_promote()") }

func (standby) rejoin(s shard) error { return s.master.cloneFrom(s.replicas[0]) }

// healthy returns nil if the primary has a synchronous standby.
func (t standby) healthy(servers []*server) error {
	s, err := t.shard(servers, nil)
	if err != nil {
		return err
	}
	return s.master.holds("EXISTS (SELECT FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming')")
}

// cloneFrom discards the server's data, and restarts the server as a standby of primary.
func (s *server) cloneFrom(primary *server) error {
	s.kill()
	data := filepath.Join(s.dir, "data")
	if err := os.RemoveAll(data); err != nil {
		return err
	}

	backup := exec.Command(filepath.Join(filepath.Dir(s.command[0]), "pg_basebackup"),
		"--dbname", primary.postgresURL(), "--pgdata", data, "--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest")
	backup.Dir = s.dir
	backup.SysProcAttr = &syscall.SysProcAttr{Credential: s.cred}
	if out, err := backup.CombinedOutput(); err != nil {
		return fmt.Errorf("run pg_basebackup: %w\n%s", err, out)
	}
	return s.start()
}

// holds returns nil if an SQL condition is true on a PostgreSQL server.
func (s *server) holds(condition string) error {
	return testenv.WithConn(s.postgresURL(), func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT WHERE "+condition).Scan()
	})
}

func (s *server) postgresURL() string {
	return "postgres://postgres@" + s.addr + "/postgres?sslmode=disable"
}
