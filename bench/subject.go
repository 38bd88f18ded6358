package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"idemproxy/test/testenv"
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
	name    string // name for the -only flag
	title   string // label in the results
	command string // command line; empty for idemproxy
	file    string // configuration file in the proxies directory; defaults to idemproxy.yaml
	path    string // request path; defaults to the unguarded path
	store   string // idemproxy's store settings; defaults to memory
	server  func(ctx context.Context, dir, addr string) (*process, error)
	preload int // number of records to preload

	proxy   *process
	admin   string  // idemproxy's admin address, which serves metrics
	idle    float64 // resident memory before the first round, in MiB
	clients []*client
	first   samples // measurements of initial requests (not retries), which the upstream executes
	retry   samples
}

//go:embed proxies
var proxies embed.FS

// subjects returns all subjects. The "full" subject is preloaded with the given number of records.
func subjects(records int) []*subject {
	return []*subject{
		{name: "bare", title: "Go's `httputil.ReverseProxy`", command: "SELF bare LISTEN UPSTREAM"},
		{name: "nginx", title: "nginx", command: "nginx -e stderr -p DIR -c DIR/nginx.conf", file: "nginx.conf"},
		{name: "haproxy", title: "HAProxy", command: "haproxy -db -f DIR/haproxy.cfg", file: "haproxy.cfg"},
		{name: "caddy", title: "Caddy", command: "caddy run --config DIR/Caddyfile", file: "Caddyfile"},
		{name: "unguarded", title: "idemproxy, not guarded"},
		{name: "memory", title: "idemproxy, memory", path: guarded},
		{name: "full", title: "idemproxy, memory with " + formatCount(float64(records)) + " records", path: guarded, preload: records},
		{name: "file", title: "idemproxy, file", path: guarded, store: `type: file, file: {path: "DIR/idemproxy.db"}`},
		{name: "redis", title: "idemproxy, Redis", path: guarded, store: `type: redis, redis: {url: "redis://SERVER"}`, server: startRedis},
		{
			name: "postgres", title: "idemproxy, PostgreSQL", path: guarded, server: startPostgres,
			store: `type: postgres, postgres: {url: "postgres://postgres@SERVER/postgres?sslmode=disable"}`,
		},
	}
}

func (s *subject) isIdemproxy() bool { return s.command == "" }

// start starts the subject's store server, if it has one, and its proxy.
func (b *bench) start(ctx context.Context, s *subject) error {
	for i := range clients {
		s.clients = append(s.clients, newClient(cmp.Or(s.path, plain), fmt.Sprintf("%s-%02d-", rand.Text()[:12], i)))
	}
	var server string
	if s.server != nil {
		dir, addr, err := b.allocate(s.name + "-server")
		if err != nil {
			return err
		}
		if err := b.track(s.server(ctx, dir, addr)); err != nil {
			return err
		}
		server = addr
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
		"SERVER", server, "DIR", dir, "SELF", b.self, "IDEMPROXY", b.program).Replace
	file := cmp.Or(s.file, "idemproxy.yaml")
	config, err := proxies.ReadFile("proxies/" + file)
	if err != nil {
		return err
	}
	store := cmp.Or(s.store, "type: memory, memory: {max_entries: 5000000, max_bytes: 8GiB}")
	text := fill(strings.Replace(string(config), "STORE", store, 1))
	if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	command := strings.Fields(fill(cmp.Or(s.command, "IDEMPROXY serve -c DIR/idemproxy.yaml")))
	if command[0], err = testenv.FindProgram(command[0]); err != nil {
		return err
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

// fill preloads the subject's store with records.
func (s *subject) fill(ctx context.Context, upstream string) error {
	for len(s.first.latencies) < s.preload {
		fmt.Printf("%s: %d of %d records\n", s.name, len(s.first.latencies), s.preload)
		if err := s.runRound(ctx, upstream, 5*time.Second, false); err != nil {
			return err
		}
	}
	return nil
}
