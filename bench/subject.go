package main

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"idemproxy/test/support/testenv"
)

// The request paths have the same length, so that the results are comparable. idemproxy has a route
// only for the guarded path.
const (
	guarded = "/api/payments"
	plain   = "/api/invoices"
)

// A subject is a proxy configuration under test and corresponds to one row of the results. Each
// subject runs in its own process, so that no subject benefits from another's heap.
type subject struct {
	name      string     // name for the -only flag
	title     string     // label in the results
	command   string     // command line; empty for idemproxy
	file      string     // configuration file in the proxies directory; defaults to idemproxy.yaml
	path      string     // request path; defaults to the unguarded path
	store     string     // idemproxy's store settings; defaults to memory
	setup     storeSetup // nil unless the store is a server
	remote    bool       // the store is behind a relay, and idemproxy has the default store timeout
	accessLog bool
	preload   int    // number of records to preload
	latency   bool   // measure added latency
	size      *gauge // measures storage per key; nil to skip

	program string   // path of a baseline binary; empty for the current source
	current *subject // for a baseline, the same subject with the current source

	proxy   *process
	servers []*process // the store's servers, without the relay
	admin   string     // idemproxy's admin address, which serves metrics
	clients []*client

	idle float64 // resident memory before the first round, in MiB
	// measurements of initial requests (not retries), which the upstream executes
	first             samples
	retry             samples
	floor             samples // initial requests from floorClients clients
	paced             samples // initial requests at pacedRate
	offered, rejected int     // requests from overloadClients clients

	footprints map[*response]footprint
}

//go:embed proxies
var proxies embed.FS

// subjects returns all subjects. The "full" subject is preloaded with the given number of records.
func subjects(records int) []*subject {
	const onRedis = `type: redis, key_prefix: "idem:", redis: {url: "redis://SERVER"}`
	onPostgres := fmt.Sprintf("type: postgres, key_prefix: 'idem:', postgres: {url: %q}", postgresURL("SERVER"))
	return []*subject{
		{name: "bare", title: "Go's `httputil.ReverseProxy`", command: "SELF bare LISTEN UPSTREAM", latency: true},
		{name: "nginx", title: "nginx", command: "nginx -e stderr -p DIR -c DIR/nginx.conf", file: "nginx.conf"},
		{name: "haproxy", title: "HAProxy", command: "haproxy -db -f DIR/haproxy.cfg", file: "haproxy.cfg"},
		{name: "caddy", title: "Caddy", command: "caddy run --config DIR/Caddyfile", file: "Caddyfile"},
		{name: "unguarded", title: "idemproxy, unguarded", latency: true},
		{name: "memory", title: "idemproxy, memory", path: guarded, latency: true},
		{
			name: "full", title: "idemproxy, memory with " + formatCount(float64(records)) + " records", path: guarded, preload: records,
			size: &gauge{"memory: peak resident memory of the proxy", residentSize},
		},
		{
			name: "file", title: "idemproxy, file", path: guarded, store: `type: file, file: {path: "DIR/idemproxy.db"}`,
			latency: true, size: &gauge{"file: size of the file", fileSize},
		},
		{
			name: "redis", title: "idemproxy, Redis", path: guarded, store: onRedis, setup: redisServer("everysec"),
			latency: true, size: &gauge{"Redis: `used_memory` without buffers", redisSize},
		},
		{name: "redis-fsync", title: "idemproxy, Redis with fsync", path: guarded, store: onRedis, setup: redisServer("always"), latency: true},
		{name: "access-log", title: "idemproxy, Redis and access log", path: guarded, store: onRedis, setup: redisServer("everysec"), accessLog: true},
		{name: "redis-reconcile", title: "idemproxy, Redis and a reconciling route", path: guarded, file: "reconcile.yaml", store: onRedis, setup: redisServer("everysec")},
		{name: "cluster", title: "idemproxy, Redis Cluster", path: guarded, store: onRedis, setup: redisCluster},
		{
			name: "postgres", title: "idemproxy, PostgreSQL", path: guarded, store: onPostgres, setup: postgresServer,
			latency: true, size: &gauge{"PostgreSQL: table and indexes after `VACUUM`", postgresSize},
		},
		{name: "postgres-reconcile", title: "idemproxy, PostgreSQL and a reconciling route", path: guarded, file: "reconcile.yaml", store: onPostgres, setup: postgresServer},
		{name: "pgbouncer", title: "idemproxy, PostgreSQL via PgBouncer", path: guarded, store: onPostgres, setup: pgBouncer},
		{name: "remote-redis", title: "idemproxy, remote Redis", path: guarded, store: onRedis, setup: redisServer("everysec"), remote: true},
		{name: "remote-postgres", title: "idemproxy, remote PostgreSQL", path: guarded, store: onPostgres, setup: postgresServer, remote: true},
	}
}

// withBaselines inserts a copy for each of the programs after each idemproxy subject.
func withBaselines(subjects []*subject, programs []string) (all []*subject) {
	for _, s := range subjects {
		all = append(all, s)
		if !s.isIdemproxy() {
			continue
		}
		for i, program := range programs {
			old := *s
			old.name, old.title = fmt.Sprintf("%s-baseline%d", s.name, i+1), fmt.Sprintf("%s (baseline %d)", s.title, i+1)
			old.program, old.current = program, s
			all = append(all, &old)
		}
	}
	return all
}

func (s *subject) isIdemproxy() bool { return s.command == "" }

// server returns the store server that was started last.
func (s *subject) server() *process { return s.servers[len(s.servers)-1] }

// payments returns the number of the subject's requests that the upstream has executed.
func (s *subject) payments() (n int) {
	for _, c := range s.clients {
		n += c.paid
	}
	return n
}

// cpuTimes returns the CPU time that the proxy and the store's servers have used so far.
func (s *subject) cpuTimes() (proxy, store time.Duration, err error) {
	for _, server := range s.servers {
		d, err := server.CPUTime()
		if err != nil {
			return 0, 0, err
		}
		store += d
	}
	proxy, err = s.proxy.CPUTime()
	return proxy, store, err
}

func newClients(path string) []*client {
	all := make([]*client, overloadClients)
	for i := range all {
		all[i] = newClient(path, randomUUID()[:24]) // the client completes the UUID with a counter
	}
	return all
}

// errUnsupported means that a baseline is too old for a subject.
var errUnsupported = errors.New("the baseline rejects the configuration")

// start starts the subject's store, if it has one, and its proxy.
func (b *bench) start(ctx context.Context, s *subject) error {
	s.clients = newClients(cmp.Or(s.path, plain))
	server, err := b.startStore(ctx, s)
	if err != nil {
		return err
	}
	dir, listen, err := b.allocate(s.name)
	if err != nil {
		return err
	}

	s.admin = testenv.FreeAddr()
	// A short TTL keeps the store small. A TTL of a day would be unrealistic here, because no real
	// upstream receives new keys at this rate for that long.
	ttl := "60s"
	if s.preload > 0 {
		ttl = "1h"
	}
	_, port, _ := strings.Cut(listen, ":")
	fill := strings.NewReplacer("LISTEN", listen, "PORT", port, "ADMIN", s.admin, "UPSTREAM", b.upstream, "TTL", ttl,
		"SERVER", server, "DIR", dir, "SELF", b.self, "IDEMPROXY", cmp.Or(s.program, b.program), "ACCESS", strconv.FormatBool(s.accessLog)).Replace

	file := cmp.Or(s.file, "idemproxy.yaml")
	config, err := proxies.ReadFile("proxies/" + file)
	if err != nil {
		return err
	}
	store := cmp.Or(s.store, "type: memory, memory: {max_entries: 5000000, max_bytes: 8GiB}")
	if !s.remote {
		// a slow disk should show up as latency instead of aborting the run
		store += ", timeout: 10s"
	}
	text := fill(strings.Replace(string(config), "STORE", store, 1))
	if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}

	command := strings.Fields(fill(cmp.Or(s.command, "IDEMPROXY serve -c DIR/"+file)))
	if command[0], err = testenv.FindProgram(command[0]); err != nil {
		return err
	}
	if s.program != "" {
		if out, err := testenv.Command(s.program, "validate", "-c", filepath.Join(dir, file)).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", errUnsupported, bytes.TrimSpace(out))
		}
	}
	s.proxy, err = start(ctx, dir, listen, nil, func() error { return s.probe(listen) }, command...)
	return b.track(s.proxy, err)
}

// probe sends one request to check that the proxy is ready.
func (s *subject) probe(addr string) error {
	c := s.clients[0]
	defer c.close()
	if err := c.connect(addr, time.Now().Add(10*time.Second)); err != nil {
		return err
	}
	return c.pay()
}
