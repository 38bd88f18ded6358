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

	"idemproxy/test/support/testenv"
)

// These proxy settings are much shorter than the defaults, so that timeouts and expirations happen
// often.
const (
	lease        = 1500 * time.Millisecond
	storeTimeout = time.Second
	// above storeTimeout, so that a claim that times out is repeated
	outageTimeout     = 2500 * time.Millisecond
	responseTimeout   = 3 * time.Second
	fingerprintWindow = 2 * time.Second
)

const configuration = `server: {listen: "LISTEN", shutdown_grace: 10s, outage_timeout: OUTAGE_TIMEOUT}
admin: {listen: "ADMIN", ready_requires_store: true}
upstream: {url: "PROTOCOL://UPSTREAM", response_timeout: RESPONSE_TIMEOUT}
store: {timeout: STORE_TIMEOUT, key_prefix: "` + keyPrefix + `", SECTION}
log: {access: false}
defaults: {identity_header: X-Account, ttl: 24h, lease: LEASE, on_unknown_outcome: POLICY}
routes:ROUTES`

// routeKinds is repeated for each in_flight policy, whose name replaces NAME.
const routeKinds = `
  - {name: NAME, path: /NAME, IN_FLIGHT}
  - {name: NAME-fingerprint, path: /NAME/fingerprint, missing_header: derive, key_from: [{fingerprint: WINDOW}], IN_FLIGHT}
  - {name: NAME-reconcile, path: /NAME/reconcile, RECONCILE, IN_FLIGHT}
  - {name: NAME-patient, path: /NAME/patient, lease: PATIENT, IN_FLIGHT}
  - {name: NAME-resend, path: /NAME/resend, on_unknown_outcome: resend, unknown_statuses: [500, 502, 503, 504], IN_FLIGHT}`

// routes returns the text that replaces ROUTES in the configuration.
func routes() string {
	with := func(name inFlight, settings string) string {
		return strings.NewReplacer("NAME", string(name), "IN_FLIGHT", settings, "RECONCILE", reconcileSettings, "PATIENT", patientLease.String()).Replace(routeKinds)
	}
	return with(inFlightDefault, "in_flight_wait: 2s") + with(inFlightReject, "in_flight: reject") + with(inFlightWait, "in_flight: wait, in_flight_wait: 2s") + "\n"
}

// reconcileSettings replaces RECONCILE in routeKinds.
const reconcileSettings = `methods: [POST], reference: {header: X-Key}, on_unknown_outcome: reconcile,
     reconcile: {url: "/items?reference={reference}", items: /data, match: /reference, status: 201}`

// An instance is an idemproxy process, with one shim to the store and one to the upstream.
type instance struct {
	process
	file     string // path of the configuration file
	admin    string
	protocol string // protocol to the upstream
	store    *shim  // nil unless the store has just one server
	upstream *shim
	direct   bool // the shim leads to the upstream itself rather than to its gateway
}

func (r *run) startInstance() (err error) {
	number := len(r.instances)
	p := &instance{admin: testenv.FreeAddr(), protocol: []string{"http", "h2c"}[number%2], direct: number > 0 || r.noGateway}
	if err := r.register(&p.process, fmt.Sprintf("instance-%d", number)); err != nil {
		return err
	}
	target := r.gateway.addr
	if p.direct {
		target = r.upstream.addr
	}
	if p.upstream, err = r.newShim(target); err != nil {
		return err
	}
	if len(r.servers) == 1 {
		if p.store, err = r.newShim(r.servers[0].addr); err != nil {
			return err
		}
	}
	if r.ha != nil {
		if err := p.identify(); err != nil {
			return err
		}
	}
	if err := r.configure(p); err != nil {
		return err
	}
	p.ready = p.probe("/healthz") // /readyz would fail while the store is unreachable
	r.instances = append(r.instances, p)
	return p.start()
}

// configure writes the instance's configuration and sets its command line.
func (r *run) configure(p *instance) error {
	var server string
	switch {
	case r.multiServer():
		server = r.servers[len(r.servers)-1].advertised()
	case r.servers != nil:
		server = p.store.Addr()
	}
	p.file = filepath.Join(p.dir, "idemproxy.yaml")
	p.command = []string{r.program, "serve", "--config", p.file}
	return os.WriteFile(p.file, []byte(r.configuration(p, server)), 0o600)
}

// configuration returns the text of a configuration file for the instance.
func (r *run) configuration(p *instance, server string) string {
	policy := "hold"
	if r.only == release {
		policy = "release"
	}
	section := r.section
	for i, s := range r.servers {
		section = strings.ReplaceAll(section, fmt.Sprint("SERVER", i), s.addr)
	}
	return strings.NewReplacer("LISTEN", p.addr, "ADMIN", p.admin, "PROTOCOL", p.protocol, "UPSTREAM", p.upstream.Addr(), "SERVER", server, "DIR", p.dir,
		"RESPONSE_TIMEOUT", responseTimeout.String(), "STORE_TIMEOUT", storeTimeout.String(), "LEASE", lease.String(), "POLICY", policy,
		"OUTAGE_TIMEOUT", outageTimeout.String(), "WINDOW", fingerprintWindow.String()).
		Replace(strings.NewReplacer("SECTION", section, "ROUTES", routes()).Replace(configuration))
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
