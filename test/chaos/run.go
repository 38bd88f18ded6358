package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"idemproxy/test/testenv"
)

// options are those of one run. It lasts until time, keys and faults are all reached.
type options struct {
	storage
	time         time.Duration
	keys, faults int
	seed         uint64
	program      string
}

// clientCount is how many clients send at a time. Many of them wait for something most of the time.
const clientCount = 256

// A run is one run on one store.
type run struct {
	options
	began     time.Time
	dir       string
	fail      context.CancelCauseFunc
	servers   []*server // of the store
	upstream  process
	replicas  []*replica
	processes []*process // all of the above
	shims     []*shim
}

// run makes a run, and cleans up after it.
func (o options) run(ctx context.Context) (*verdict, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	r := &run{options: o, began: time.Now(), fail: fail}
	defer r.stop()
	v, err := r.perform(ctx)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w\nall logs are in %s", err, r.folder()), r.keepLogs())
	}
	return v, nil
}

// perform starts everything, has clients and nemesis work, settles the keys, and judges.
func (r *run) perform(ctx context.Context) (*verdict, error) {
	if err := r.start(); err != nil {
		return nil, err
	}
	// Where claims can be lost, clients send only plain requests: a different body or a later hop could take the key.
	c, n := newClients(r.replicas, r.atMostOnce()), &nemesis{run: r}
	r.work(ctx, c, n)
	for ctx.Err() == nil && slices.ContainsFunc(r.shims, func(s *shim) bool { return s.holding.Load() > 0 }) {
		wait(ctx, 100*time.Millisecond)
	}
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	if err := r.awaitReplicas(); err != nil {
		return nil, fmt.Errorf("everything is repaired: %w", err)
	}
	c.settleAll(ctx, n.events)
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	return r.judge(c, n.events)
}

func (r *run) executionLog() string { return filepath.Join(r.dir, "executions") }

// start starts the upstream, the servers of the store and the replicas.
func (r *run) start() (err error) {
	if r.dir, err = os.MkdirTemp("/var/tmp", "idemproxy-chaos-"); err != nil { // a disk; /tmp may be memory
		return err
	}
	if err := os.Chmod(r.dir, 0o711); err != nil { // PostgreSQL runs as another user
		return err
	}
	if err := errors.Join(r.startUpstream(), r.startStore()); err != nil {
		return err
	}
	replicas := 3
	if r.servers == nil { // they could not share the store
		replicas = 1
	}
	for range replicas {
		if err := r.startReplica(); err != nil {
			return err
		}
	}
	return r.awaitReplicas()
}

func (r *run) startUpstream() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	p := &r.upstream
	if err := r.adopt(p, "upstream"); err != nil {
		return err
	}
	p.command, p.ready = []string{self, "upstream", p.addr, r.executionLog(), strconv.FormatUint(r.seed, 10)}, listens(p.addr)
	return p.start()
}

func (r *run) startStore() (err error) {
	for i, setUp := range r.setups {
		s := &server{}
		r.servers = append(r.servers, s)
		if err := r.adopt(&s.process, fmt.Sprintf("server-%d", i)); err != nil {
			return err
		}
		if len(r.setups) > 1 {
			if s.shim, err = r.newShim(s.addr); err != nil {
				return err
			}
		}
		if err := setUp(s, r.servers[0]); err != nil {
			return err
		}
		if err := s.start(); err != nil {
			return err
		}
	}
	return r.awaitStore()
}

// adopt gives a process a name, a folder and an address. It ends with the run.
func (r *run) adopt(p *process, name string) error {
	p.name, p.dir, p.addr, p.failed = name, filepath.Join(r.dir, name), testenv.FreeAddr(), r.fail
	r.processes = append(r.processes, p)
	return os.Mkdir(p.dir, 0o711)
}

// awaitStore waits until the servers of the store work together.
func (r *run) awaitStore() error {
	if r.healthy == nil {
		return nil
	}
	return r.servers[len(r.servers)-1].await(func() error { return r.healthy(r.servers) })
}

// awaitReplicas waits until all are ready.
func (r *run) awaitReplicas() (err error) {
	for _, p := range r.replicas {
		err = errors.Join(err, p.await(func() error { return p.is("/readyz") }))
	}
	return err
}

// stop ends what was started, and removes its files.
func (r *run) stop() {
	for _, p := range slices.Backward(r.processes) {
		p.kill()
	}
	for _, s := range r.shims {
		s.Close()
	}
	_ = os.RemoveAll(r.dir)
}

// build builds the program as `make build` does, with further arguments of go build.
func build(ctx context.Context, program string, args ...string) error {
	args = append([]string{"build", "-trimpath", "-tags", "grpcnotrace", "-ldflags", "-s -w", "-o", program}, args...)
	cmd := exec.CommandContext(ctx, "go", append(args, "idemproxy/cmd/idemproxy")...)
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build idemproxy: %w\n%s", err, text)
	}
	return nil
}

// work has clients send new keys while the nemesis injects faults.
func (r *run) work(ctx context.Context, c *clients, n *nemesis) {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	for i := range clientCount {
		all.Go(func() { c.operate(ctx, rand.New(rand.NewPCG(r.seed, uint64(i)))) })
	}
	all.Go(func() { n.inject(ctx) })
	for passed := time.Duration(0); ctx.Err() == nil && (passed < r.time || c.keyCount() < r.keys || n.count() < r.faults); passed += time.Second {
		if passed > 0 && passed%time.Minute == 0 {
			fmt.Printf("%s: %d keys and %d faults so far\n", r.name, c.keyCount(), n.count())
		}
		wait(ctx, time.Second)
	}
	cancel()
	all.Wait()
}
