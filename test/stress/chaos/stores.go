package main

import (
	"context"
	"slices"
	"strings"
	"time"
)

// A storage is a store configuration under test.
type storage struct {
	name       string
	noRestarts bool // if true, the run never kills or drains an instance
	// if true, even the first instance connects directly to the upstream
	noGateway bool
	// store settings; SERVER stands for the last server's address, and DIR for the instance's
	// directory; SERVER0 to SERVER5 are the servers of a highly available store
	section string
	// if set, all keys use routes with this policy; otherwise the workload is mixed
	only    policy
	forgets bool                  // the store can lose claims
	flushes bool                  // an additional fault deletes all keys from Redis
	setups  []setup               // one for each server
	attach  func([]*server) error // if set, connects the servers after their first start
	healthy func([]*server) error // health check for a multi-server store
	ha      topology              // nil unless the store is highly available; see haFaults
	// anomalies that are expected with this store; they are counted but don't fail the run
	allows       []anomaly
	replaysEarly bool // see history.tolerates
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

// hasSentinel reports whether the instances find the master through Sentinel.
func (s storage) hasSentinel() bool { return strings.Contains(s.section, "master_name") }

// A server is one of a store's processes.
type server struct {
	process
	// proxy in front of the server; nil for a single-server or highly available store
	shim *shim
	// simulates full storage for the given duration; nil for a Sentinel or a pooler
	fill func(context.Context, time.Duration) error
}

// advertised returns the address at which the server's peers and the instances reach it.
func (s *server) advertised() string {
	if s.shim == nil {
		return s.addr
	}
	return s.shim.Addr()
}

// A setup prepares the files and command line for server s. The store's first server is also passed
// in and is already running unless s == first.
type setup func(s, first *server) error

const onFile = `type: file, file: {path: "DIR/idemproxy.db"}`

// The store sections of the configurations that use a server.
const (
	onRedis     = `type: redis, redis: {url: "redis://SERVER"}`
	onEvicting  = `type: redis, redis: {url: "redis://SERVER", require_noeviction: false}`
	onSentinel  = `type: redis, redis: {addresses: ["SERVER"], master_name: chaos`
	onSentinels = `type: redis, redis: {addresses: ["SERVER3", "SERVER4", "SERVER5"], master_name: chaos`
	onCluster   = `type: redis, redis: {addresses: ["SERVER0", "SERVER1", "SERVER2", "SERVER3", "SERVER4", "SERVER5"], wait_replicas: 1}`
	onStandby   = `type: postgres, postgres: {url: "postgres://postgres@SERVER0,SERVER1/postgres?sslmode=disable"}`
	onPostgres  = `type: postgres, postgres: {url: "postgres://postgres@SERVER/postgres?sslmode=disable"}`
)

// storages returns all store configurations, starting with those that guarantee at-most-once
// execution.
func storages() []storage {
	one := func(s setup) []setup { return []setup{s} }
	group := []setup{replicatedRedis, replicatedRedis, sentinel(1)}
	losesRecords := []anomaly{forgotten, contradictory}
	losesClaims := append([]anomaly{executedTwice, changed, rejectedWithoutCause}, losesRecords...)
	evicting := redis(durable+"maxmemory-policy allkeys-lru\n", "8mb")
	slots := slotRanges()
	return []storage{
		// three Sentinels and two replicas
		{
			name: "sentinel-ha", section: onSentinels + `}`,
			setups: sentinelSetups(), healthy: sentinels{}.healthy, ha: sentinels{}, replaysEarly: true,
		},
		// the same with wait_replicas
		{
			name: "sentinel-wait-ha", section: onSentinels + `, wait_replicas: 2}`,
			setups: sentinelSetups(), healthy: sentinels{}.healthy, ha: sentinels{}, replaysEarly: true,
		},
		// a Redis Cluster whose masters have replicas
		{
			name: "cluster-ha", section: onCluster,
			setups: clusterSetups(), attach: attachReplicas, healthy: cluster{}.healthy, ha: cluster{}, replaysEarly: true,
		},
		// PostgreSQL with a synchronous standby
		{
			name: "postgres-ha", section: onStandby,
			setups: standbySetups(), attach: attachStandby, healthy: standby{}.healthy, ha: standby{},
		},
		{name: "postgres", section: onPostgres, setups: one(postgres())},
		// PostgreSQL with synchronous_commit=off
		{
			name: "postgres-async", section: onPostgres,
			// safe because idemproxy overrides synchronous_commit
			setups: one(postgres("synchronous_commit=off", "wal_writer_delay=10s")),
		},
		// PostgreSQL behind PgBouncer in transaction mode
		{
			name: "pgbouncer", section: onPostgres,
			setups: []setup{postgres(), pgBouncer}, healthy: poolerHealthy,
		},
		// PostgreSQL, with reconciling routes only
		{name: "postgres-reconcile", only: reconcile, section: onPostgres, setups: one(postgres())},
		// Redis with appendfsync always, with reconciling routes only
		{name: "redis-reconcile", only: reconcile, section: onRedis, setups: one(redis(durable, "0"))},
		// Redis with appendfsync always, with holding routes only
		{name: "redis-hold", only: hold, section: onRedis, setups: one(redis(durable, "0"))},
		// PostgreSQL, with resending routes only
		{name: "postgres-resend", only: resend, section: onPostgres, setups: one(postgres())},
		// Redis with appendfsync always, with resending routes only
		{name: "redis-resend", only: resend, section: onRedis, setups: one(redis(durable, "0"))},
		// redis-failover with resending routes only
		{
			name: "redis-failover-resend", only: resend,
			section: onSentinel + `}`, setups: group, healthy: replicationHealthy, forgets: true, allows: losesRecords,
		},
		// redis-evicts with resending routes only
		{
			name: "redis-evicts-resend", only: resend,
			section: onEvicting, setups: one(evicting), forgets: true, allows: losesRecords,
		},
		// redis-forgets with resending routes only
		{
			name: "redis-forgets-resend", only: resend,
			section: onRedis, setups: one(redis(volatile, "0")), forgets: true, allows: losesRecords,
		},
		// Redis with failover, wait_replicas: 1
		{
			name:    "redis-sentinel",
			section: onSentinel + `, wait_replicas: 1}`, setups: group, healthy: replicationHealthy, replaysEarly: true,
		},
		// Redis with failover, no wait_replicas
		{
			name:    "redis-failover",
			section: onSentinel + `}`, setups: group, healthy: replicationHealthy, replaysEarly: true,
		},
		// a Redis Cluster of three masters
		{
			name: "redis-cluster", section: onRedis,
			setups: []setup{clusterNode(slots[0], ""), clusterNode(slots[1], ""), clusterNode(slots[2], "")}, healthy: clusterHealthy,
		},
		// Redis with appendfsync always
		{name: "redis", section: onRedis, setups: one(redis(durable, "0"))},
		{name: "file", section: onFile},
		// the file store, without restarts
		{name: "file-spared", noRestarts: true, section: onFile},
		// the memory store, without restarts
		{name: "memory", noRestarts: true, noGateway: true, section: `type: memory, memory: {max_entries: 100000000, max_bytes: 16GiB}`},
		// on_unknown_outcome: release
		{
			name: "redis-release", section: onRedis, setups: one(redis(durable, "0")),
			only: release, allows: []anomaly{executedTwice, changed, contradictory},
		},
		// Redis with allkeys-lru that runs out of memory
		{
			name: "redis-evicts", section: onEvicting,
			setups: one(evicting), forgets: true, allows: losesClaims,
		},
		// Redis without persistence that crashes
		{
			name: "redis-forgets", section: onRedis,
			setups: one(redis(volatile, "0")), forgets: true, allows: losesClaims,
		},
		// Redis whose keys are deleted, with reconciling routes only
		{
			name: "redis-flushed-reconcile", only: reconcile,
			section: onRedis, setups: one(redis(volatile, "0")), forgets: true, flushes: true, allows: losesClaims,
		},
	}
}
