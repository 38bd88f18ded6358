package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

const (
	indexKey    = "idem:.unfinished"
	crashedKeys = 20 // requests that are in flight when an instance crashes
)

type redisResults struct {
	idle                     usage   // per instance and second
	connections              float64 // per idle instance
	memory                   float64 // median of the idle instances, in MiB
	detection                time.Duration
	alerts                   int
	indexedList, plainList   usage // per listing
	indexedWrite, plainWrite usage // per request with a new key
}

// A usage is an amount of work that a Redis server has done.
type usage struct {
	cpu      float64 // seconds
	commands float64 // including those in scripts
	writes   float64 // entries set or deleted
	aof      float64 // bytes
}

func (u usage) per(n float64) usage { return usage{u.cpu / n, u.commands / n, u.writes / n, u.aof / n} }

// usageDuring returns the work that the server does while run runs.
func usageDuring(ctx context.Context, server *process, run func() error) (usage, error) {
	before, err1 := redisDo(ctx, server.addr, "INFO all")
	cpuBefore, err2 := server.CPUTime()
	err3 := run()
	cpuAfter, err4 := server.CPUTime()
	after, err5 := redisDo(ctx, server.addr, "INFO all")
	growth := func(label string) float64 { return float64(numberAfter(after, label) - numberAfter(before, label)) }
	return usage{
		cpu:      (cpuAfter - cpuBefore).Seconds(),
		commands: growth("total_commands_processed:"),
		writes:   growth("cmdstat_set:calls=") + growth("cmdstat_del:calls="),
		aof:      growth("aof_current_size:") + growth("aof_buffer_length:"),
	}, errors.Join(err1, err2, err3, err4, err5)
}

// startOnRedis starts a Redis server and n instances, and waits until they have built the index.
func (f *fleet) startOnRedis(ctx context.Context, name string, n int) (*process, []*subject, error) {
	store := &subject{name: name}
	if err := f.startRedis(ctx, store, "--auto-aof-rewrite-percentage", "0"); err != nil {
		return nil, nil, err
	}
	server := store.server()
	sidecars, err := f.startSidecars(ctx, name, n, fmt.Sprintf(`type: redis, key_prefix: "idem:", redis: {url: "redis://%s"}`, server.addr))
	if err != nil {
		return nil, nil, err
	}
	return server, sidecars, waitFor(ctx, "complete indexes", 1, func() (int, error) {
		reply, err := redisDo(ctx, server.addr, "SISMEMBER "+indexKey+" .complete")
		return numberAfter(reply, ""), err
	})
}

// disableIndex deletes the index, and denies the commands that would rebuild it.
func disableIndex(ctx context.Context, server *process) error {
	_, err1 := redisDo(ctx, server.addr, "ACL SETUSER default -@set")
	_, err2 := redisDo(ctx, server.addr, "DEL "+indexKey)
	return errors.Join(err1, err2)
}

// measureIndex measures the cost of a request on two servers that take turns. Only the first has an
// index.
func (f *fleet) measureIndex(ctx context.Context) error {
	var pair [2]*subject
	for i, name := range []string{"with-index", "without-index"} {
		server, sidecars, err := f.startOnRedis(ctx, name, 1)
		if err != nil {
			return err
		}
		pair[i] = sidecars[0]
		pair[i].servers = []*process{server}
	}
	// background scans would count as the requests' cost
	_, err := redisDo(ctx, pair[1].server().addr, "ACL SETUSER default -scan")
	if err := errors.Join(err, disableIndex(ctx, pair[1].server())); err != nil {
		return err
	}

	var aof [2]float64
	for turn := range 8 * f.rounds {
		s := pair[turn%2]
		u, err := usageDuring(ctx, s.server(), func() error {
			return f.drive(ctx, s, clients, f.time, func(l load) error { return l.measure(ctx, f.time/4, (*client).payUntilAccepted, &s.first) })
		})
		if err != nil {
			return err
		}
		aof[turn%2] += u.aof
	}

	for i, u := range []*usage{&f.redis.indexedWrite, &f.redis.plainWrite} {
		u.cpu, u.aof = median(pair[i].first.storeCPU), aof[i]/float64(pair[i].payments())
	}
	return nil
}

func (f *fleet) measureRedis(ctx context.Context) error {
	server, sidecars, err := f.startOnRedis(ctx, "redis-fleet", f.onRedis)
	if err != nil {
		return err
	}
	if err := f.preload(ctx, server, sidecars[0]); err != nil {
		return err
	}

	if err := f.measureIdle(ctx, server, sidecars); err != nil {
		return err
	}
	if err := f.measureAlerts(ctx, server, sidecars); err != nil {
		return err
	}
	if err := f.measureCrash(ctx, sidecars[len(sidecars)-1], sidecars[0]); err != nil {
		return err
	}

	kill(sidecars) // so that the server does nothing but list keys
	if f.redis.indexedList, err = f.measureList(ctx, server, sidecars[0]); err != nil {
		return err
	}
	if err := disableIndex(ctx, server); err != nil {
		return err
	}
	f.redis.plainList, err = f.measureList(ctx, server, sidecars[0])
	return err
}

// preload fills the store with copies of one real record, which takes a fraction of the time of
// real requests.
func (f *fleet) preload(ctx context.Context, server *process, s *subject) error {
	const batch = 1000
	const script = `for i = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
		redis.call('COPY', KEYS[1], string.sub(KEYS[1], 1, -13) .. string.format('%010d', i) .. string.sub(KEYS[1], -2))
	end
	return 1`
	if err := f.drive(ctx, s, 1, 0, func(l load) error { return l.each((*client).payUntilAccepted) }); err != nil {
		return err
	}
	db := redis.NewClient(&redis.Options{Addr: server.addr, Protocol: 2, ReadTimeout: time.Minute})
	defer db.Close()
	var keys []string
	err := waitFor(ctx, "records", 1, func() (n int, err error) {
		keys, err = db.Keys(ctx, "idem:[^.]*").Result()
		if len(keys) == 1 && !db.SIsMember(ctx, indexKey, keys[0]).Val() {
			n = 1
		}
		return n, err
	})
	for i := 1; i < f.records && err == nil; i += batch {
		err = db.Eval(ctx, script, keys, i, min(i+batch, f.records)).Err()
	}
	return err
}

func (f *fleet) measureIdle(ctx context.Context, server *process, sidecars []*subject) error {
	u, err := usageDuring(ctx, server, func() error { return pause(ctx, f.window) })
	if err != nil {
		return err
	}
	memory := make([]float64, len(sidecars))
	for i, s := range sidecars {
		if memory[i], err = s.proxy.Memory("VmRSS"); err != nil {
			return err
		}
	}
	info, err := redisDo(ctx, server.addr, "INFO clients")
	n := float64(len(sidecars))
	f.redis.idle, f.redis.memory = u.per(n*f.window.Seconds()), median(memory)
	f.redis.connections = float64(numberAfter(info, "connected_clients:")-1) / n // one connection sent INFO
	return err
}

// measureAlerts freezes the server until every instance reports the outage, and counts the critical
// alerts of the shipped rules. It includes pending alerts, which would fire if the outage went on.
func (f *fleet) measureAlerts(ctx context.Context, server *process, sidecars []*subject) error {
	defer f.stopFrom(len(f.processes))
	addr, err := f.startPrometheus(ctx, sidecars)
	if err != nil {
		return err
	}

	query := func(expression string) (int, error) {
		reply, err := get(ctx, "http://"+addr+"/api/v1/query?query="+url.QueryEscape(expression))
		_, value, _ := strings.Cut(reply, `"value":[`)
		return numberAfter(value, `"`), err
	}
	waitForAll := func(condition string) error {
		return waitFor(ctx, "instances with "+condition, len(sidecars), func() (int, error) { return query("count(" + condition + ")") })
	}

	if err := waitForAll("idemproxy_store_unavailable == 0"); err != nil {
		return err
	}
	if err := server.Cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	// The offset gives Prometheus the time to evaluate the rules.
	if err = waitForAll("idemproxy_store_unavailable offset 4s == 1"); err == nil {
		f.redis.alerts, err = query(`count(ALERTS{severity="critical"})`)
	}

	if err := errors.Join(err, server.Cmd.Process.Signal(syscall.SIGCONT)); err != nil {
		return err
	}
	return waitForAll("idemproxy_store_unavailable == 0")
}

// startPrometheus starts a Prometheus server that scrapes the instances, and returns its address.
func (f *fleet) startPrometheus(ctx context.Context, sidecars []*subject) (string, error) {
	program, err1 := testenv.FindProgram("prometheus")
	root, err2 := testenv.Repository()
	dir, addr, err3 := f.allocate("prometheus")
	if err := errors.Join(err1, err2, err3); err != nil {
		return "", err
	}
	config := fmt.Appendf(nil, "global: {scrape_interval: 2s, evaluation_interval: 1s}\nrule_files: [%q]\n"+
		"scrape_configs:\n- job_name: shop\n  static_configs:\n", filepath.Join(root, "deploy", "prometheus", "rules.yaml"))
	for _, s := range sidecars {
		config = fmt.Appendf(config, "  - {targets: [%q], labels: {namespace: production, pod: %s}}\n", s.admin, s.name)
	}
	if err := os.WriteFile(filepath.Join(dir, "prometheus.yml"), config, 0o600); err != nil {
		return "", err
	}
	return addr, f.track(start(ctx, dir, addr, nil, testenv.Listens(addr), program, "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+addr))
}

// measureCrash kills victim while the upstream executes its requests, and waits until observer
// reports all their keys.
func (f *fleet) measureCrash(ctx context.Context, victim, observer *subject) error {
	before, err := executions(ctx, f.upstream)
	if err != nil {
		return err
	}
	for _, c := range newClients(guarded + "?" + hangQuery)[:crashedKeys] {
		if err := c.connect(victim.proxy.addr, time.Time{}); err != nil {
			return err
		}
		go func() {
			defer c.close()
			_ = c.payUntilAccepted() // fails when the instance is killed
		}()
	}
	if err := waitFor(ctx, "executions", before+crashedKeys, func() (int, error) { return executions(ctx, f.upstream) }); err != nil {
		return err
	}
	victim.proxy.Kill()
	crashed := time.Now()
	err = waitFor(ctx, "unresolved keys", crashedKeys, func() (int, error) {
		metrics, err := get(ctx, "http://"+observer.admin+"/metrics")
		return numberAfter(metrics, `idemproxy_unresolved_keys{route="payments"}`), err
	})
	f.redis.detection = time.Since(crashed)
	return err
}

// measureList lists the unknown outcomes with the configuration of s, and checks their number.
func (f *fleet) measureList(ctx context.Context, server *process, s *subject) (usage, error) {
	return usageDuring(ctx, server, func() error {
		cmd := testenv.Command(f.program, "keys", "list", "-c", "sidecar.yaml", "--state", "unknown", "--json")
		cmd.Dir, cmd.Stderr = s.proxy.Cmd.Dir, os.Stderr
		out, err := cmd.Output()
		if n := strings.Count(string(out), "\n"); err == nil && n != crashedKeys {
			return fmt.Errorf("keys list printed %d keys, want %d", n, crashedKeys)
		}
		return err
	})
}
