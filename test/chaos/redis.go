package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"idemproxy/test/testenv"

	goredis "github.com/redis/go-redis/v9"
)

// Settings of Redis.
const (
	volatile = "save \"\"\n"                                     // it is empty after a crash
	durable  = volatile + "appendonly yes\nappendfsync always\n" // it syncs each change before it replies
)

// redis is a Redis with these settings, and so much memory; "0" is no limit.
func redis(settings, maxmemory string) setup {
	return func(s, _ *server) error {
		s.fill = func(ctx context.Context, d time.Duration) error {
			err := s.await(func() error { return s.expect("CONFIG SET maxmemory 1", "OK") })
			wait(ctx, d)
			return errors.Join(err, s.await(func() error { return s.expect("CONFIG SET maxmemory "+maxmemory, "OK") }))
		}
		return s.configureRedis(settings, "--maxmemory", maxmemory) // a failover may have written the limit of fill to the file
	}
}

func (s *server) configureRedis(settings string, args ...string) error {
	redis, err := testenv.NewRedis(s.dir, testenv.Port(s.addr), args...)
	if err != nil {
		return err
	}
	s.command = redis.Command()
	s.ready = func() error { return s.expect("PING", "PONG") } // PONG means that the data is loaded
	return redis.Configure(settings)
}

// clusterNode is a master of a Cluster, with the slots from one to another.
func clusterNode(slots string) setup {
	return func(s, first *server) error {
		bus := port(testenv.FreeAddr())
		err := redis(durable+"cluster-enabled yes\ncluster-port "+bus+"\ncluster-announce-port "+port(s.shim.Addr())+"\n", "0")(s, first)
		s.ready = func() error {
			if err := s.expect("PING", "PONG"); err != nil {
				return err
			}
			_ = s.expect("CLUSTER ADDSLOTSRANGE "+slots, "OK") // it fails after a restart: the node has them
			return first.expect("CLUSTER MEET 127.0.0.1 "+port(s.addr)+" "+bus, "OK")
		}
		return err
	}
}

// clusterServes says whether each node of a Cluster serves.
func clusterServes(nodes []*server) (err error) {
	for _, s := range nodes {
		err = errors.Join(err, s.expect("CLUSTER INFO", "cluster_state:ok"))
	}
	return err
}

// replicatedRedis is the master if it is the first server, and otherwise its copy.
func replicatedRedis(s, first *server) error {
	settings := durable + "replica-announce-port " + port(s.shim.Addr()) + "\n" +
		"repl-diskless-sync-delay 0\nrepl-ping-replica-period 1\nrepl-timeout 3\nrepl-backlog-size 16mb\n"
	if s != first {
		settings += "replicaof 127.0.0.1 " + port(first.shim.Addr()) + "\n"
	}
	return redis(settings, "0")(s, first)
}

// sentinel needs no other Sentinel to replace a master that is away for a second.
func sentinel(s, master *server) error {
	return s.configureRedis("sentinel monitor chaos 127.0.0.1 "+port(master.shim.Addr())+" 1\n"+
		"sentinel down-after-milliseconds chaos 1000\nsentinel failover-timeout chaos 3000\n", "--sentinel")
}

// replicates says whether one of two servers is the master that their Sentinel names, and the other has its data.
func replicates(servers []*server) error {
	master, other, sentinel := servers[0], servers[1], servers[2]
	if master.expect("INFO replication", "role:master") != nil {
		master, other = other, master
	}
	return errors.Join(
		sentinel.expect("INFO sentinel", "status=ok,address="+master.shim.Addr()),
		other.expect("INFO replication", "master_link_status:up"))
}

// failovers is how often the server, if it is a Sentinel, has replaced the master.
func (s *server) failovers() int { return strings.Count(s.log(), "+switch-master") }

// expect sends a command to a Redis, whose reply must contain a text.
func (s *server) expect(command, text string) error {
	if err := listens(s.addr)(); err != nil { // go-redis would log it
		return err
	}
	client := goredis.NewClient(&goredis.Options{Addr: s.addr, Protocol: 2, MaxRetries: -1})
	defer client.Close()
	var args []any
	for arg := range strings.FieldsSeq(command) {
		args = append(args, arg)
	}
	reply, err := client.Do(context.Background(), args...).Text()
	if err == nil && !strings.Contains(reply, text) {
		return fmt.Errorf("the reply of %s to %s lacks %q", s.name, command, text)
	}
	return err
}
