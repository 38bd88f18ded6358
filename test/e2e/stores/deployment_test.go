package stores

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A topology describes a deployment.
type topology struct {
	replicas, sentinels int
	tls                 bool
	sentinelLogin       bool // the proxy needs a user of its own on the Sentinels
}

// A deployment is a master with its replicas and Sentinels on a network. The Sentinels fail over
// only on request.
type deployment struct {
	*network
	topology
	servers  []*node // the first is the master
	monitors []*node // the Sentinels
	common   string  // lines of each server's configuration
	settings []string

	forbidsQueries bool
}

// sentinelPermissions is what stores.md asks for, besides what any client of Sentinel needs.
const sentinelPermissions = "-@all +hello +ping +subscribe +sentinel|get-master-addr-by-name " +
	"+sentinel|master +sentinel|sentinels +sentinel|myid"

// deployments is a semaphore that keeps the relays of parallel subtests from delaying each other.
var deployments = make(chan struct{}, 5)

func startDeployment(t *testing.T, setup topology) *deployment {
	t.Helper()
	deployments <- struct{}{}
	t.Cleanup(func() { <-deployments })

	d := &deployment{network: newNetwork(t), topology: setup}
	if setup.tls {
		ca := harness.NewCA(t)
		cert, key := ca.Issue("redis", "redis")
		d.common = fmt.Sprintf("tls-replication yes\ntls-auth-clients no\ntls-cert-file %q\ntls-key-file %q\ntls-ca-cert-file %q\n", cert, key, ca.File)
		d.settings = append(d.settings, fmt.Sprintf("tls: {ca_file: %q}", ca.File))
	}
	if setup.sentinelLogin {
		d.settings = append(d.settings, "sentinel: {username: app, password: password-of-the-sentinels}")
	}

	const announce = "replica-announce-ip 127.0.0.1\nreplica-announce-port $port\n"
	d.servers = append(d.servers, d.startNode(announce))
	for i := range setup.replicas { // Sentinel prefers the last one
		config := fmt.Sprintf("%sreplicaof %s\nreplica-priority %d\n", announce, d.masterArgs(), setup.replicas-i)
		d.servers = append(d.servers, d.startNode(config))
	}
	d.set().awaitSync(t, d.servers[0].RedisServer)
	for range setup.sentinels {
		d.monitors = append(d.monitors, d.startSentinel())
	}
	d.awaitSentinels()
	return d
}

// masterArgs returns the master's host and port, as arguments of a setting.
func (d *deployment) masterArgs() string { return strings.Replace(d.servers[0].public, ":", " ", 1) }

func (d *deployment) startSentinel() *node {
	d.t.Helper()
	config := fmt.Sprintf("sentinel announce-ip 127.0.0.1\nsentinel announce-port $port\nsentinel monitor m %s %d\n"+
		"sentinel down-after-milliseconds m 600000\nsentinel failover-timeout m 3000\n", d.masterArgs(), d.sentinels/2+1)
	if d.sentinelLogin {
		config += "user app on >password-of-the-sentinels &* " + sentinelPermissions + "\n"
	}
	return d.startNode(config, "--sentinel")
}

// startNode starts a server with the given configuration, in which $port stands for its relay's.
func (d *deployment) startNode(config string, args ...string) *node {
	d.t.Helper()
	d.hosts++
	n := &node{RedisServer: testenv.NewRedisServer(d.t, args...), host: fmt.Sprintf("127.0.0.%d", 1+d.hosts)}
	n.target = n.Addr()
	if d.tls {
		n.target = testenv.FreeAddr()
		config += fmt.Sprintf("tls-port %d\n", testenv.Port(n.target))
	}
	n.public = d.listen(n)

	source := "bind-source-addr " + n.host
	if isRedis6() {
		source = "bind " + n.host + " 127.0.0.1" // the first address is the source
	}
	config = strings.ReplaceAll(config, "$port", strconv.Itoa(testenv.Port(n.public)))
	if err := n.Configure(d.common + config + source + "\n"); err != nil {
		d.t.Fatal(err)
	}
	n.Restart()
	return n
}

var isRedis6 = sync.OnceValue(func() bool {
	program, _ := testenv.FindProgram("redis-server")
	version, _ := testenv.Command(program, "--version").Output()
	return strings.Contains(string(version), " v=6.")
})

// awaitSentinels waits until each Sentinel knows the master, the replicas, and the other Sentinels.
func (d *deployment) awaitSentinels() {
	d.t.Helper()
	for _, w := range d.monitors {
		harness.Eventually(d.t, "the Sentinels to meet", func() bool {
			peers := fmt.Sprint(w.Do("sentinel", "sentinels", "m"))
			isUnknown := func(other *node) bool {
				return other != w && !strings.Contains(peers, other.Do("sentinel", "myid").(string))
			}
			replicas := w.Do("sentinel", "replicas", "m").([]any)
			return !slices.ContainsFunc(d.monitors, isUnknown) && len(replicas) == d.replicas
		})
	}
}

// replaceSentinels gives each Sentinel in turn a new ID and address, as a rolling update does
// without a volume. The earlier replacements go on counting the Sentinels that have left.
func (d *deployment) replaceSentinels() {
	d.t.Helper()
	for i, old := range d.monitors {
		old.Stop()
		d.monitors[i] = d.startSentinel()
		d.awaitSentinels()
	}
}

// forbidQueries takes one of the proxy's permissions away.
func (d *deployment) forbidQueries() {
	d.forbidsQueries = true
	for _, w := range d.monitors {
		args := []any{"acl", "setuser", "app"}
		for rule := range strings.FieldsSeq(strings.TrimSuffix(sentinelPermissions, "+sentinel|myid")) {
			args = append(args, rule)
		}
		w.Do(args...)
	}
}

func (d *deployment) set() (set replicaSet) {
	for _, n := range d.servers {
		set = append(set, n.RedisServer)
	}
	return set
}

// store returns a store with default settings that finds the master through the given addresses, or
// else through all Sentinels, if there are any.
func (d *deployment) store(addresses ...string) harness.Store {
	if len(d.monitors) == 0 {
		return harness.RedisStoreAt(d.servers[0].public, harness.DefaultTimeout)
	}
	if len(addresses) == 0 {
		for _, w := range d.monitors {
			addresses = append(addresses, w.public)
		}
	}
	settings := append([]string{`addresses: ["` + strings.Join(addresses, `", "`) + `"]`, "master_name: m"}, d.settings...)
	return harness.Store{YAML: `type: redis, key_prefix: "shop:", redis: {` + strings.Join(settings, ", ") + "}"}
}

// failOver makes the last Sentinel promote a replica, which becomes the first server.
func (d *deployment) failOver() {
	d.t.Helper()
	leader := d.monitors[len(d.monitors)-1]
	harness.Eventually(d.t, "Sentinel to promote a replica", func() bool {
		_ = leader.Client().Do(d.t.Context(), "sentinel", "failover", "m") // fails while one is in progress
		port := leader.Do("sentinel", "get-master-addr-by-name", "m").([]any)[1].(string)
		i := slices.IndexFunc(d.servers, func(n *node) bool { return n.public == "127.0.0.1:"+port })
		d.servers[0], d.servers[i] = d.servers[i], d.servers[0]
		return i > 0
	})
}

// follow makes the other servers replicas of the first, sooner than Sentinel would.
func (d *deployment) follow() {
	d.t.Helper()
	for _, n := range d.servers[1:] {
		harness.Eventually(d.t, "a server to follow the new master", func() bool { // Sentinel disconnects clients
			return n.Client().Do(d.t.Context(), "replicaof", "127.0.0.1", testenv.Port(d.servers[0].public)).Err() == nil
		})
	}
	d.set().awaitSync(d.t, d.servers[0].RedisServer)
}

// calls returns how often the server has run the given command.
func (n *node) calls(command string) int {
	_, rest, _ := strings.Cut(n.Do("info", "commandstats").(string), "cmdstat_"+command+":calls=")
	value, _, _ := strings.Cut(rest, ",")
	calls, _ := strconv.Atoi(value)
	return calls
}

func hostsOf(nodes ...*node) (hosts []string) {
	for _, n := range nodes {
		hosts = append(hosts, n.host)
	}
	return hosts
}
