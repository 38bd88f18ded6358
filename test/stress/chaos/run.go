package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"idemproxy/test/support/testenv"
)

// options configures a run. The run continues until the minimum duration, key count, and fault
// count have all been reached.
type options struct {
	storage
	time         time.Duration
	keys, faults int
	seed         uint64
	program      string
	version      string // of program
	clients      int
	storeFault   string // if set, only the store faults whose names contain this text are injected
}

// A run holds the processes and state for testing one store.
type run struct {
	options
	began    time.Time
	dir      string
	fail     context.CancelCauseFunc
	servers  []*server // the store's servers
	upstream process
	gateway  *gateway
	// URL of the service's database; empty unless the keys use the resending routes
	database   string
	instances  []*instance
	processes  []*process // the servers, the upstream, and the instances
	shims      []*shim
	partitions int        // those that have dropped packets
	starts     sync.Mutex // see excludesStarts
}

// run performs a run and cleans up after it.
func (o options) run(ctx context.Context) (*result, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	r := &run{options: o, began: time.Now(), fail: fail}
	defer r.stop()
	v, err := r.perform(ctx)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w\nall logs are in %s", err, r.artifactDir()), r.saveLogs())
	}
	return v, nil
}

// perform starts all processes, runs the workload with faults, drives every key to a final state,
// and checks the histories.
func (r *run) perform(ctx context.Context) (*result, error) {
	if err := r.start(); err != nil {
		return nil, err
	}
	// If the store can lose claims, clients don't use redirects, fingerprint keys, reconciling
	// routes, or mismatched bodies. A request with a different body, or one for a later redirect
	// hop, could take over a lost key.
	c, n := newClients(r), &nemesis{run: r}
	if r.only == resend {
		if err := c.warmUp(ctx); err != nil {
			return nil, err
		}
	}
	if r.hasIndex() {
		if err := r.instances[0].AwaitWithin(time.Minute, func() error { return r.stampIndex(ctx, 0) }); err != nil {
			return nil, fmt.Errorf("wait for the index of unfinished keys: %w", err)
		}
	}

	r.work(ctx, c, n)
	for ctx.Err() == nil && slices.ContainsFunc(r.shims, func(s *shim) bool { return s.holding.Load() > 0 }) {
		wait(ctx, 100*time.Millisecond)
	}
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}

	if err := r.awaitInstances(); err != nil {
		return nil, fmt.Errorf("after repairing all faults: %w", err)
	}
	// before the final retries, whose writes could repair the index
	index, err := r.checkIndex(ctx, c.keyCount())
	if err != nil {
		return nil, fmt.Errorf("check the index of unfinished keys: %w", err)
	}

	c.convergeAll(ctx, n.events)
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	return r.check(c, n.events, index)
}

func (r *run) executionLog() string { return filepath.Join(r.dir, "executions") }

// start starts the upstream, its gateway, the store's servers, and the instances.
func (r *run) start() (err error) {
	// /tmp may be a tmpfs, and the stores must write to a real disk
	if r.dir, err = os.MkdirTemp("/var/tmp", "idemproxy-chaos-"); err != nil {
		return err
	}
	// PostgreSQL runs as another user and needs access to its subdirectory
	if err := os.Chmod(r.dir, 0o711); err != nil {
		return err
	}

	if r.only == resend {
		if err := r.startDatabase(); err != nil {
			return err
		}
	}
	if err := errors.Join(r.startUpstream(), r.startStore()); err != nil {
		return err
	}
	if r.gateway, err = startGateway(r.upstream.addr); err != nil {
		return err
	}

	instances := 3
	if r.servers == nil { // an embedded store can't be shared
		instances = 1
	}
	for range instances {
		if err := r.startInstance(); err != nil {
			return err
		}
	}
	return r.awaitInstances()
}

func (r *run) startUpstream() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	p := &r.upstream
	if err := r.register(p, "upstream"); err != nil {
		return err
	}
	p.command, p.ready = []string{self, "upstream", p.addr, r.executionLog(), strconv.FormatUint(r.seed, 10), r.database}, testenv.Listens(p.addr)
	return p.start()
}

func (r *run) startStore() (err error) {
	for i, setUp := range r.setups {
		s := &server{}
		r.servers = append(r.servers, s)
		if err := r.register(&s.process, fmt.Sprintf("server-%d", i)); err != nil {
			return err
		}
		if r.multiServer() && r.ha == nil {
			if s.shim, err = r.newShim(s.addr); err != nil {
				return err
			}
		}
		if err := setUp(s, r.servers[0]); err != nil {
			return err
		}
		if r.ha != nil {
			if err := s.identify(); err != nil {
				return err
			}
		}
		if err := s.start(); err != nil {
			return err
		}
	}
	if r.attach != nil {
		if err := r.attach(r.servers); err != nil {
			return err
		}
	}
	return r.awaitStore()
}

// register assigns a name, a directory, and an address to p, and arranges for p to be stopped when
// the run ends.
func (r *run) register(p *process, name string) error {
	p.name, p.dir, p.addr, p.failed = name, filepath.Join(r.dir, name), testenv.FreeAddr(), r.fail
	r.processes = append(r.processes, p)
	return os.Mkdir(p.dir, 0o711)
}

// awaitStore waits until a multi-server store is healthy.
func (r *run) awaitStore() error {
	if r.healthy == nil {
		return nil
	}
	// A failover can require a full resynchronization, which is slow once the dataset is large.
	return r.servers[len(r.servers)-1].AwaitWithin(5*time.Minute, func() error { return r.healthy(r.servers) })
}

// awaitInstances waits until all instances are ready.
func (r *run) awaitInstances() (err error) {
	for _, p := range r.instances {
		err = errors.Join(err, p.Await(p.probe("/readyz")))
	}
	return err
}

// stop kills all processes, closes the shims, and removes the run's files.
func (r *run) stop() {
	for _, p := range slices.Backward(r.processes) {
		p.kill()
	}
	for _, s := range r.shims {
		s.Close()
	}
	if r.gateway != nil {
		r.gateway.close()
	}
	_ = os.RemoveAll(r.dir)
}

// work runs the workload: clients send requests with new keys while the nemesis injects faults.
func (r *run) work(ctx context.Context, c *clients, n *nemesis) {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	for i := range r.clients {
		all.Go(func() { c.operate(ctx, rand.New(rand.NewPCG(r.seed, uint64(i)))) })
	}
	all.Go(func() { n.inject(ctx) })
	if r.hasIndex() {
		all.Go(func() { r.watchIndex(ctx, c) })
	}
	unfinished := func() bool {
		return c.keyCount() < r.keys || n.count() < r.faults || r.ha != nil && !n.hasInjected(r.storeFaults())
	}
	for passed := time.Duration(0); ctx.Err() == nil && (passed < r.time || unfinished()); passed += time.Second {
		if passed > 0 && passed%time.Minute == 0 {
			fmt.Printf("%s: %d keys and %d faults so far\n", r.name, c.keyCount(), n.count())
		}
		wait(ctx, time.Second)
	}
	cancel()
	all.Wait()
}
