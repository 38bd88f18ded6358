package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"idemproxy/test/testenv"
)

// These proxy settings are much shorter than the defaults, so that timeouts and expirations happen
// often.
const (
	lease             = 1500 * time.Millisecond
	storeTimeout      = time.Second
	responseTimeout   = 3 * time.Second
	fingerprintWindow = 2 * time.Second
)

const configuration = `server: {listen: "LISTEN", shutdown_grace: 10s}
admin: {listen: "ADMIN", ready_requires_store: true}
upstream: {url: "PROTOCOL://UPSTREAM", connect_timeout: 1s, response_timeout: RESPONSE_TIMEOUT}
store: {timeout: STORE_TIMEOUT, SECTION}
log: {access: false}
defaults: {identity_header: X-Account, ttl: 24h, lease: LEASE, on_unknown_outcome: POLICY}
routes:
  - {name: reject, path: /reject}
  - {name: wait, path: /wait, in_flight: wait, wait_timeout: 2s}
  - {name: reject-fingerprint, path: /reject/fingerprint, missing_header: derive, key_from: [{fingerprint: WINDOW}]}
  - {name: wait-fingerprint, path: /wait/fingerprint, missing_header: derive, key_from: [{fingerprint: WINDOW}], in_flight: wait, wait_timeout: 2s}
  - {name: reject-reconcile, path: /reject/reconcile, RECONCILE}
  - {name: wait-reconcile, path: /wait/reconcile, RECONCILE, in_flight: wait, wait_timeout: 2s}
  - {name: reject-resend, path: /reject/resend, on_unknown_outcome: resend, unknown_statuses: [500, 502, 503, 504]}
  - {name: wait-resend, path: /wait/resend, on_unknown_outcome: resend, unknown_statuses: [500, 502, 503, 504], in_flight: wait, wait_timeout: 2s}
`

// reconcileSettings replaces RECONCILE in the configuration.
const reconcileSettings = `methods: [POST], reference: {header: X-Key}, on_unknown_outcome: reconcile,
     reconcile: {url: "/items?reference={reference}", items: /data, match: /reference, status: 201}`

// An instance is an idemproxy process, with one shim to the store and one to the upstream.
type instance struct {
	process
	file     string // path of the configuration file
	admin    string
	store    *shim // nil unless the store has just one server
	upstream *shim
}

func (r *run) startInstance() (err error) {
	number, p := len(r.instances), &instance{admin: testenv.FreeAddr()}
	if err := r.register(&p.process, fmt.Sprintf("instance-%d", number)); err != nil {
		return err
	}
	if p.upstream, err = r.newShim(r.upstream.addr); err != nil {
		return err
	}
	var server string
	if n := len(r.servers); n > 1 {
		server = r.servers[n-1].shim.Addr()
	} else if n == 1 {
		if p.store, err = r.newShim(r.servers[0].addr); err != nil {
			return err
		}
		server = p.store.Addr()
	}
	protocol := []string{"http", "h2c"}[number%2]
	policy := "hold"
	if r.only == release {
		policy = "release"
	}
	text := strings.NewReplacer("LISTEN", p.addr, "ADMIN", p.admin, "PROTOCOL", protocol, "UPSTREAM", p.upstream.Addr(), "SERVER", server, "DIR", p.dir,
		"RESPONSE_TIMEOUT", responseTimeout.String(), "STORE_TIMEOUT", storeTimeout.String(), "LEASE", lease.String(), "POLICY", policy,
		"WINDOW", fingerprintWindow.String()).
		Replace(strings.NewReplacer("SECTION", r.section, "RECONCILE", reconcileSettings).Replace(configuration))
	p.file = filepath.Join(p.dir, "idemproxy.yaml")
	if err := os.WriteFile(p.file, []byte(text), 0o600); err != nil {
		return err
	}
	p.command = []string{r.program, "serve", "--config", p.file}
	p.ready = p.probe("/healthz") // /readyz would fail while the store is unreachable
	r.instances = append(r.instances, p)
	return p.start()
}

// reload changes the TTL in the instance's configuration file and waits until the instance has
// reloaded the file.
func (p *instance) reload() error {
	text, err := os.ReadFile(p.file)
	if err != nil {
		return err
	}
	other := strings.NewReplacer("ttl: 24h", "ttl: 25h", "ttl: 25h", "ttl: 24h").Replace(string(text))
	logged := len(p.log().String())
	if err := os.WriteFile(p.file, []byte(other), 0o600); err != nil {
		return err
	}
	p.signal(syscall.SIGHUP)
	return p.Await(func() error {
		if !strings.Contains(p.log().String()[logged:], "routes[0].ttl") {
			return errors.New("the log doesn't show the reloaded ttl")
		}
		return nil
	})
}

// probe returns a check that succeeds if the admin endpoint at path responds with 200.
func (p *instance) probe(path string) func() error {
	return testenv.Responds("http://"+p.admin+path, http.StatusOK)
}
