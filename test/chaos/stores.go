package main

import (
	"context"
	"slices"
	"time"
)

// A storage is a store in one of the shapes that people have.
type storage struct {
	name, about string
	spared      bool                  // no replica is killed or drained
	section     string                // of the configuration; SERVER is the last server, DIR the replica's folder
	releases    bool                  // on_unknown_outcome is release
	setups      []setup               // of its servers
	healthy     func([]*server) error // says whether several servers work together
	allows      []anomaly             // these are only counted: a setting or a failover knowingly allows them
}

// fails reports whether a run fails if a key has this anomaly.
func (s storage) fails(a anomaly) bool { return !slices.Contains(s.allows, a) }

// atMostOnce reports whether the guarantee is to hold on this store.
func (s storage) atMostOnce() bool { return s.fails(executedTwice) }

// A server is a process of a store.
type server struct {
	process
	shim *shim                                      // nil if the store has one server; otherwise each announces its shim's address
	fill func(context.Context, time.Duration) error // leaves it no room for so long; nil if it keeps no entries
}

// A setup gives a server its files and its command. The first server of the store runs already, unless it is this one.
type setup func(s, first *server) error

const onFile = `type: file, file: {path: "DIR/idemproxy.db"}`

// storages are all there are: first those that keep the guarantee.
func storages() []storage {
	const (
		onRedis    = `type: redis, redis: {url: "redis://SERVER"}`
		onSentinel = `type: redis, redis: {addresses: ["SERVER"], master_name: chaos`
		onPostgres = `type: postgres, postgres: {url: "postgres://postgres@SERVER/postgres?sslmode=disable"}`
	)
	one := func(s setup) []setup { return []setup{s} }
	group := []setup{replicatedRedis, replicatedRedis, sentinel}
	losesEnds := []anomaly{forgotten, refusedWithoutCause, contradictory} // a failover may lose releases, and records whose replica dies too
	losesClaims := append([]anomaly{executedTwice, changed}, losesEnds...)
	return []storage{
		{name: "postgres", about: "PostgreSQL", section: onPostgres, setups: one(postgres())},
		{
			name: "postgres-async", about: "PostgreSQL with `synchronous_commit=off`", section: onPostgres,
			setups: one(postgres("synchronous_commit=off", "wal_writer_delay=10s")), // the program overrides it
		},
		{
			name: "redis-sentinel", about: "Redis that fails over, `wait_replicas: 1`",
			section: onSentinel + `, wait_replicas: 1}`, setups: group, healthy: replicates, allows: losesEnds,
		},
		{
			name: "redis-cluster", about: "a Redis Cluster of three masters", section: onRedis,
			setups: []setup{clusterNode("0 5460"), clusterNode("5461 10922"), clusterNode("10923 16383")}, healthy: clusterServes,
		},
		{name: "redis", about: "Redis with `appendfsync always`", section: onRedis, setups: one(redis(durable, "0"))},
		{name: "file", about: "the embedded file", section: onFile},
		{name: "file-spared", about: "the embedded file of a replica that never ends", spared: true, section: onFile},
		{name: "memory", about: "the memory of a replica that never ends", spared: true, section: `type: memory, memory: {max_entries: 100000000, max_bytes: 16GiB}`},
		{
			name: "redis-release", about: "`on_unknown_outcome: release`", section: onRedis, setups: one(redis(durable, "0")),
			releases: true, allows: []anomaly{executedTwice, changed, contradictory},
		},
		{
			name: "redis-failover", about: "Redis that fails over, no `wait_replicas`",
			section: onSentinel + `}`, setups: group, healthy: replicates, allows: losesClaims,
		},
		{
			name: "redis-evicts", about: "Redis with `allkeys-lru` that runs out of memory", section: onRedis,
			setups: one(redis(durable+"maxmemory-policy allkeys-lru\n", "8mb")), allows: losesClaims,
		},
		{
			name: "redis-forgets", about: "Redis without persistence that crashes", section: onRedis,
			setups: one(redis(volatile, "0")), allows: losesClaims,
		},
	}
}
