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

// Paths of the requests, equally long. idemproxy has a rule for one of them.
const (
	guarded = "/api/payments"
	plain   = "/api/invoices"
)

// A subject is one row of the page: a proxy with a process of its own, so that none profits from
// another's heap.
type subject struct {
	name    string // on the command line
	title   string // on the page
	command string // runs it; idemproxy's if empty
	file    string // its configuration in proxies; idemproxy.yaml if empty
	path    string // of its requests; plain if empty
	store   string // of idemproxy; memory if empty
	server  func(ctx context.Context, dir, addr string) (*process, error)
	live    int // records it has before it is measured

	proxy   *process
	admin   string  // where idemproxy has its metrics
	idle    float64 // MiB before the first round
	clients []*client
	first   figures // requests that the upstream executes
	retry   figures
}

//go:embed proxies
var proxies embed.FS

// subjects are all there are; one of them has so many records before it is measured.
func subjects(records int) []*subject {
	return []*subject{
		{name: "bare", title: "Go's `httputil.ReverseProxy`", command: "SELF bare LISTEN UPSTREAM"},
		{name: "nginx", title: "nginx", command: "nginx -e stderr -p DIR -c DIR/nginx.conf", file: "nginx.conf"},
		{name: "haproxy", title: "HAProxy", command: "haproxy -db -f DIR/haproxy.cfg", file: "haproxy.cfg"},
		{name: "caddy", title: "Caddy", command: "caddy run --config DIR/Caddyfile", file: "Caddyfile"},
		{name: "unguarded", title: "idemproxy, not guarded"},
		{name: "memory", title: "idemproxy, memory", path: guarded},
		{name: "full", title: "idemproxy, memory with " + count(float64(records)) + " records", path: guarded, live: records},
		{name: "file", title: "idemproxy, file", path: guarded, store: `type: file, file: {path: "DIR/idemproxy.db"}`},
		{name: "redis", title: "idemproxy, Redis", path: guarded, store: `type: redis, redis: {url: "redis://SERVER"}`, server: startRedis},
		{
			name: "postgres", title: "idemproxy, PostgreSQL", path: guarded, server: startPostgres,
			store: `type: postgres, postgres: {url: "postgres://postgres@SERVER/postgres?sslmode=disable"}`,
		},
	}
}

// ours says whether it is idemproxy.
func (s *subject) ours() bool { return s.command == "" }

// start runs the server of its store, if it needs one, and the proxy.
func (b *bench) start(ctx context.Context, s *subject) error {
	for i := range clients {
		s.clients = append(s.clients, newClient(cmp.Or(s.path, plain), fmt.Sprintf("%s-%02d-", rand.Text()[:12], i)))
	}
	var server string
	if s.server != nil {
		dir, addr, err := b.place(s.name + "-server")
		if err != nil {
			return err
		}
		if err := b.started(s.server(ctx, dir, addr)); err != nil {
			return err
		}
		server = addr
	}
	dir, listen, err := b.place(s.name)
	if err != nil {
		return err
	}
	s.admin = testenv.FreeAddr()
	ttl := "60s" // no real service takes this many new keys for a day
	if s.live > 0 {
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
	s.proxy, err = start(ctx, dir, listen, nil, func() error { return s.tries(listen) }, command...)
	return b.started(s.proxy, err)
}

// tries sends one request: once that succeeds, the proxy serves.
func (s *subject) tries(addr string) error {
	c := s.clients[0]
	defer c.close()
	if err := c.connect(addr, time.Now().Add(10*time.Second)); err != nil {
		return err
	}
	return c.pay()
}

// fill has the subject record as many responses as it should have before it is measured.
func (s *subject) fill(ctx context.Context, upstream string) error {
	for len(s.first.latencies) < s.live {
		fmt.Printf("%s: %d of %d records\n", s.name, len(s.first.latencies), s.live)
		if err := s.turn(ctx, upstream, 5*time.Second, false); err != nil {
			return err
		}
	}
	return nil
}
