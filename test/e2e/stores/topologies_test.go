package stores

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// startSentinel starts a password-protected Sentinel that monitors master under the name "m". It
// waits until the Sentinel has discovered the replica.
func startSentinel(t *testing.T, master *testenv.RedisServer, password string) (addr string) {
	t.Helper()
	port, file := testenv.FreePort(), filepath.Join(t.TempDir(), "sentinel.conf")
	harness.WriteFile(t, file, fmt.Sprintf("port %d\nrequirepass %s\nsentinel monitor m 127.0.0.1 %d 1\n"+
		"sentinel down-after-milliseconds m 6000\nsentinel failover-timeout m 3000\n", port, password, master.Port()))
	testenv.StartProcess(t, exec.Command("redis-server", file, "--sentinel"), testenv.Listens(harness.LocalAddr(port)))
	c := redis.NewClient(&redis.Options{Addr: harness.LocalAddr(port), Password: password, ReadTimeout: harness.Timeout})
	defer c.Close()
	harness.Eventually(t, "Sentinel has discovered the replica", func() bool {
		return strings.Contains(fmt.Sprint(c.Do(t.Context(), "sentinel", "replicas", "m").Val()), "master-link-status:ok")
	})
	return harness.LocalAddr(port)
}

func TestSentinelsWithPasswords(t *testing.T) {
	t.Parallel()
	master := testenv.StartRedis(t)
	replica := harness.StartRedisReplica(t, master)
	for _, s := range []*testenv.RedisServer{master, replica} {
		s.Do("acl", "setuser", "app", "on", ">password-of-redis", "~*", "&*", "+@all")
	}
	sentinel := startSentinel(t, master, "password-of-sentinels")
	up, p := harness.StartWithUpstream(t, harness.Store{YAML: fmt.Sprintf(`type: redis, timeout: 5s, redis: {addresses: [%q], master_name: m,
		username: app, password: password-of-redis, sentinel: {password: password-of-sentinels}}`, sentinel)}, harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.SendAndReplay(t, req, 201)
	master.Do("set", "last", 1)
	harness.Eventually(t, "the replica has caught up", func() bool { return replica.Do("exists", "last") == int64(1) })
	master.Kill()
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	p.SendUntilFinal(t, harness.Request{Key: harness.NewKey(), Body: "y"}).WantFresh(t, 201)
	up.WantBodyExecutions(t, "x", 1)
	up.WantBodyExecutions(t, "y", 1)
}

// TestPostgresMultiHostURL verifies that the proxy keeps using the second host after the first has
// failed and returned as a standby.
func TestPostgresMultiHostURL(t *testing.T) {
	t.Parallel()
	primary := testenv.StartPostgres(t)
	standby := harness.StartSyncStandby(t, primary)
	s := harness.PostgresStoreOn(primary, harness.StoreTimeout).Via(primary.Addr()+","+standby.Addr(), harness.StoreTimeout)
	up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
	req := harness.Request{Key: harness.NewKey(), Body: "x"}
	first := p.SendAndReplay(t, req, 201)
	primary.Kill()
	standby.Exec("SELECT pg_promote()")
	p.SendUntilFinal(t, req).WantReplayOf(t, first)
	harness.WriteFile(t, filepath.Join(primary.DataDir(), "standby.signal"), "")
	primary.Restart()
	for range 5 {
		standby.Exec("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()")
		next := harness.Request{Key: harness.NewKey(), Body: harness.NewKey()}
		recorded := p.SendUntilFinal(t, next).WantFresh(t, 201)
		p.SendUntilFinal(t, next).WantReplayOf(t, recorded)
		up.WantBodyExecutions(t, next.Body, 1)
	}
	up.WantBodyExecutions(t, "x", 1)
}
