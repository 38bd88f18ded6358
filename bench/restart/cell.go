package main

import (
	"context"
	"embed"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"idemproxy/test/testenv"
)

// An event is a way to restart the service, and a row of the table.
type event struct {
	title       string
	signal      syscall.Signal
	behindNginx bool // nginx runs between the subject and the service
}

var events = []event{
	{title: "Graceful", signal: syscall.SIGTERM},
	{title: "`kill -9`", signal: syscall.SIGKILL},
	{title: "Graceful, behind nginx", signal: syscall.SIGTERM, behindNginx: true},
}

// A subject is what the client connects to, and a column of the table.
type subject struct {
	title  string
	proxy  *proxy // nil for none
	policy string // idemproxy's on_unknown_outcome
}

var subjects = []subject{
	{title: "No proxy"},
	{title: "Caddy, retrying", proxy: caddy},
	{title: "idemproxy, `hold`", proxy: idemproxy, policy: "hold"},
	{title: "idemproxy, `resend`", proxy: idemproxy, policy: "resend"},
}

// A proxy is a program that forwards requests.
type proxy struct {
	program, config string
	args            []string // followed by the path of the configuration file
}

var (
	nginx     = &proxy{"nginx", "nginx.conf", []string{"-e", "stderr", "-c"}}
	caddy     = &proxy{"caddy", "Caddyfile", []string{"run", "--config"}}
	idemproxy = &proxy{"idemproxy", "idemproxy.yaml", []string{"serve", "-c"}}
)

//go:embed proxies
var configs embed.FS

func (p *proxy) path() (string, error) {
	if p == idemproxy {
		return testenv.Binary()
	}
	return testenv.FindProgram(p.program)
}

const (
	rate     = 20 // operations per second
	interval = time.Second / rate
	leadTime = time.Second // before the first restart
	downtime = 2 * time.Second
	uptime   = 5 * time.Second // longer than the client's backoff, so that an operation meets only one restart
)

// A schedule says what happens in each cell, relative to the start of the run.
type schedule struct {
	operations int
	restarts   []time.Duration
}

func newSchedule(restarts int) schedule {
	var s schedule
	next := leadTime
	for range restarts {
		s.restarts = append(s.restarts, next+rand.N(time.Second)) // at a random point in the life of a request
		next += downtime + uptime
	}
	s.operations = int(next / interval)
	return s
}

// A cell is one event with one subject. It has its own service and proxies.
type cell struct {
	event   event
	subject subject

	dir         string
	serviceAddr string
	service     *testenv.Process
	proxies     []*testenv.Process
	client      *client
}

func (c *cell) String() string { return c.event.title + " / " + c.subject.title }

func (c *cell) journal() string { return filepath.Join(c.dir, "journal") }

// start starts the cell's processes. The caller must call stop, even after an error.
func (c *cell) start(ctx context.Context) (err error) {
	if c.dir, err = os.MkdirTemp("", "idemproxy-restart"); err != nil {
		return err
	}
	c.serviceAddr = testenv.FreeAddr()
	if err := c.startService(); err != nil {
		return err
	}
	addr := c.serviceAddr
	if c.event.behindNginx {
		if addr, err = c.startProxy(nginx, addr); err != nil {
			return err
		}
	}
	if c.subject.proxy != nil {
		if addr, err = c.startProxy(c.subject.proxy, addr); err != nil {
			return err
		}
	}
	c.client = newClient(addr)
	// This payment is not counted. It also gives a resend route its evidence that the service deduplicates.
	if first := c.client.try(ctx, -1); !first.succeeded {
		return fmt.Errorf("make a first payment: %s", first.response)
	}
	return nil
}

func (c *cell) startService() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	deduplicates := strconv.FormatBool(c.subject.policy == "resend")
	if c.service, err = testenv.Spawn(testenv.Command(self, "service", c.serviceAddr, c.journal(), deduplicates)); err != nil {
		return err
	}
	return c.service.Await(testenv.Listens(c.serviceAddr))
}

// startProxy starts p in front of upstream, and returns its address.
func (c *cell) startProxy(p *proxy, upstream string) (string, error) {
	program, err := p.path()
	if err != nil {
		return "", err
	}
	template, err := configs.ReadFile("proxies/" + p.config)
	if err != nil {
		return "", err
	}
	addr, config := testenv.FreeAddr(), filepath.Join(c.dir, p.config)
	text := strings.NewReplacer("LISTEN", addr, "PORT", strconv.Itoa(testenv.Port(addr)), "ADMIN", testenv.FreeAddr(),
		"UPSTREAM", upstream, "POLICY", c.subject.policy, "DIR", c.dir).Replace(string(template))
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		return "", err
	}
	cmd := testenv.Command(program, append(p.args, config)...)
	cmd.Env = append(cmd.Env, "XDG_CONFIG_HOME="+c.dir, "XDG_DATA_HOME="+c.dir) // for Caddy's state
	process, err := testenv.Spawn(cmd)
	if err != nil {
		return "", err
	}
	c.proxies = append(c.proxies, process)
	return addr, process.Await(testenv.Listens(addr))
}

func (c *cell) stop() {
	for _, p := range append(c.proxies, c.service) {
		if p != nil {
			p.Kill()
		}
	}
	_ = os.RemoveAll(c.dir)
}

// run makes the scheduled payments, without waiting for earlier ones, while it restarts the service.
func (c *cell) run(ctx context.Context, s schedule) (result, error) {
	began := time.Now()
	operations := make([]operation, s.operations)
	var wg sync.WaitGroup
	defer wg.Wait()
	for number := range operations {
		wg.Go(func() {
			if sleep(ctx, time.Until(began.Add(time.Duration(number)*interval))) {
				operations[number] = c.client.pay(ctx, number)
			}
		})
	}
	var restarts []time.Time
	for _, offset := range s.restarts {
		if !sleep(ctx, time.Until(began.Add(offset))) {
			return result{}, ctx.Err()
		}
		restarts = append(restarts, time.Now())
		if err := c.restart(ctx); err != nil {
			return result{}, err
		}
	}
	if wg.Wait(); ctx.Err() != nil {
		return result{}, ctx.Err()
	}
	payments, err := readJournal(c.journal())
	if err != nil {
		return result{}, err
	}
	return count(c.event, c.subject, operations, payments, restarts), nil
}

// restart signals the service, and starts it again when the downtime has passed since the signal.
func (c *cell) restart(ctx context.Context) error {
	back := time.Now().Add(downtime)
	c.service.Stop(c.event.signal, downtime)
	if !sleep(ctx, time.Until(back)) {
		return ctx.Err()
	}
	return c.startService()
}
