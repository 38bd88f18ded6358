package main

import (
	"context"
	"slices"
	"time"
)

// A storage is a store configuration under test.
type storage struct {
	name, description string
	noRestarts        bool // if true, the run never kills or drains an instance
	// if true, even the first instance connects directly to the upstream
	noGateway bool
	// store settings; SERVER stands for the last server's address and DIR for the instance's
	// directory
	section string
	// if set, all keys use routes with this policy; otherwise the workload is mixed
	only    policy
	forgets bool                  // the store can lose claims
	flushes bool                  // an additional fault deletes all keys from Redis
	setups  []setup               // one for each server
	healthy func([]*server) error // health check for a multi-server store
	// the store may lose a claim only while its instance reports a missing replica
	reportsLosses bool
	// anomalies that are expected with this store; they are counted but don't fail the run
	allows []anomaly
}

// A policy is a value of on_unknown_outcome.
type policy string

const (
	hold      policy = "hold"
	reconcile policy = "reconcile"
	resend    policy = "resend"
	release   policy = "release"
)

// fails reports whether the given anomaly causes the run to fail.
func (s storage) fails(a anomaly) bool { return !slices.Contains(s.allows, a) }

// atMostOnce reports whether this configuration must guarantee at-most-once execution.
func (s storage) atMostOnce() bool { return s.fails(executedTwice) }

// multiServer reports whether several servers form one store.
func (s storage) multiServer() bool { return len(s.setups) > 1 }

// A server is one of a store's processes.
type server struct {
	process
	// proxy whose address the server advertises to its peers; nil for a single-server store
	shim *shim
	// simulates full storage for the given duration; nil for a Sentinel or a pooler
	fill func(context.Context, time.Duration) error
}

// A setup prepares the files and command line for server s. The store's first server is also passed
// in and is already running unless s == first.
type setup func(s, first *server) error

const onFile = `type: file, file: {path: "DIR/idemproxy.db"}`

// The store sections of the configurations that use a server.
const (
	onRedis    = `type: redis, redis: {url: "redis://SERVER"}`
	onEvicting = `type: redis, redis: {url: "redis://SERVER", require_noeviction: false}`
	onSentinel = `type: redis, redis: {addresses: ["SERVER"], master_name: chaos`
	onPostgres = `type: postgres, postgres: {url: "postgres://postgres@SERVER/postgres?sslmode=disable"}`
)

// storages returns all store configurations, starting with those that guarantee at-most-once
// execution.
func storages() []storage {
	one := func(s setup) []setup { return []setup{s} }
	group := []setup{replicatedRedis, replicatedRedis, sentinel}
	// A failover may lose a record that has already been replayed. The record is missing until its
	// instance writes it again, or for good if that instance exits. See docs/operations/stores.md.
	losesRecords := []anomaly{forgotten, contradictory}
	losesClaims := append([]anomaly{executedTwice, changed, rejectedWithoutCause}, losesRecords...)
	evicting := redis(durable+"maxmemory-policy allkeys-lru\n", "8mb")
	return []storage{
		{name: "postgres", description: "PostgreSQL", section: onPostgres, setups: one(postgres())},
		{
			name: "postgres-async", description: "PostgreSQL with `synchronous_commit=off`", section: onPostgres,
			// safe because idemproxy overrides synchronous_commit
			setups: one(postgres("synchronous_commit=off", "wal_writer_delay=10s")),
		},
		{
			name: "pgbouncer", description: "PostgreSQL behind PgBouncer in transaction mode", section: onPostgres,
			setups: []setup{postgres(), pgBouncer}, healthy: poolerHealthy,
		},
		{name: "postgres-reconcile", description: "PostgreSQL, with reconciling routes only", only: reconcile, section: onPostgres, setups: one(postgres())},
		{name: "redis-reconcile", description: "Redis with `appendfsync always`, with reconciling routes only", only: reconcile, section: onRedis, setups: one(redis(durable, "0"))},
		{name: "redis-hold", description: "Redis with `appendfsync always`, with holding routes only", only: hold, section: onRedis, setups: one(redis(durable, "0"))},
		{name: "postgres-resend", description: "PostgreSQL, with resending routes only", only: resend, section: onPostgres, setups: one(postgres())},
		{name: "redis-resend", description: "Redis with `appendfsync always`, with resending routes only", only: resend, section: onRedis, setups: one(redis(durable, "0"))},
		{
			name: "redis-failover-resend", description: "`redis-failover` with resending routes only", only: resend,
			section: onSentinel + `}`, setups: group, healthy: replicationHealthy, forgets: true, allows: losesRecords,
		},
		{
			name: "redis-evicts-resend", description: "`redis-evicts` with resending routes only", only: resend,
			section: onEvicting, setups: one(evicting), forgets: true, allows: losesRecords,
		},
		{
			name: "redis-forgets-resend", description: "`redis-forgets` with resending routes only", only: resend,
			section: onRedis, setups: one(redis(volatile, "0")), forgets: true, allows: losesRecords,
		},
		{
			name: "redis-sentinel", description: "Redis with failover, `wait_replicas: 1`",
			section: onSentinel + `, wait_replicas: 1}`, setups: group, healthy: replicationHealthy, allows: losesRecords,
		},
		{
			name: "redis-cluster", description: "a Redis Cluster of three masters", section: onRedis,
			setups: []setup{clusterNode("0 5460"), clusterNode("5461 10922"), clusterNode("10923 16383")}, healthy: clusterHealthy,
		},
		{name: "redis", description: "Redis with `appendfsync always`", section: onRedis, setups: one(redis(durable, "0"))},
		{name: "file", description: "the file store", section: onFile},
		{name: "file-spared", description: "the file store, without restarts", noRestarts: true, section: onFile},
		{name: "memory", description: "the memory store, without restarts", noRestarts: true, noGateway: true, section: `type: memory, memory: {max_entries: 100000000, max_bytes: 16GiB}`},
		{
			name: "redis-release", description: "`on_unknown_outcome: release`", section: onRedis, setups: one(redis(durable, "0")),
			only: release, allows: []anomaly{executedTwice, changed, contradictory},
		},
		{
			name: "redis-failover", description: "Redis with failover, no `wait_replicas`",
			section: onSentinel + `}`, setups: group, healthy: replicationHealthy, forgets: true, reportsLosses: true, allows: losesClaims,
		},
		{
			name: "redis-evicts", description: "Redis with `allkeys-lru` that runs out of memory", section: onEvicting,
			setups: one(evicting), forgets: true, allows: losesClaims,
		},
		{
			name: "redis-forgets", description: "Redis without persistence that crashes", section: onRedis,
			setups: one(redis(volatile, "0")), forgets: true, allows: losesClaims,
		},
		{
			name: "redis-flushed-reconcile", description: "Redis whose keys are deleted, with reconciling routes only", only: reconcile,
			section: onRedis, setups: one(redis(volatile, "0")), forgets: true, flushes: true, allows: losesClaims,
		},
	}
}
