package stores

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// slowly is the address of a way to target that takes its time for each new connection.
func slowly(t *testing.T, target string, delay time.Duration) string {
	t.Helper()
	l := harness.Listen(t)
	harness.ServeConns(t, l, func(client net.Conn) {
		time.Sleep(delay)
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer server.Close()
		go func() {
			_, _ = io.Copy(server, client)
			server.Close()
		}()
		_, _ = io.Copy(client, server)
	})
	return l.Addr().String()
}

// A new connection may take longer than an operation: it is made in the background. That also
// holds when all connections are cut under load.
func TestRedisThatIsSlowToConnect(t *testing.T) {
	t.Parallel()
	redis := harness.SharedRedis(t)
	for _, delay := range []time.Duration{90 * time.Millisecond, 300 * time.Millisecond, time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			t.Parallel()
			k := testenv.StartShim(t, strings.TrimPrefix(redis.URL, "redis://"))
			s := harness.RedisStoreAt(slowly(t, k.Addr(), delay), 500*time.Millisecond)
			up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
			large := strings.Repeat("x", 20_000) // has a connection of its own
			var reqs []harness.Request
			for range 40 {
				reqs = append(reqs, harness.Request{Key: harness.NewKey(), Body: harness.NewKey() + large})
			}
			var crowd sync.WaitGroup
			for i, req := range reqs {
				crowd.Go(func() {
					if i%20 == 10 {
						k.Cut()
					}
					p.SendUntilFinal(t, req)
				})
			}
			crowd.Wait()
			p.AwaitStore()
			for _, req := range reqs {
				up.WantBodyExecutions(t, req.Body, 1)
			}
		})
	}
}

// Managed services hand out one address of a Cluster. All keys work, and the proxy reports an outage
// unless every master takes claims.
func TestRedisClusterBehindOneAddress(t *testing.T) {
	t.Parallel()
	const slots = 16384
	var nodes []*testenv.RedisServer
	for i := range 3 {
		bus := testenv.FreePort()
		node := testenv.StartRedis(t, "--cluster-enabled", "yes", "--cluster-port", fmt.Sprint(bus), "--cluster-require-full-coverage", "no")
		add := []any{"cluster", "addslots"}
		for slot := i * slots / 3; slot < (i+1)*slots/3; slot++ {
			add = append(add, slot)
		}
		node.Do(add...)
		for _, other := range nodes {
			other.Do("cluster", "meet", "127.0.0.1", node.Port(), bus)
		}
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		harness.Eventually(t, "a Cluster", func() bool {
			info := fmt.Sprint(node.Do("cluster", "info"))
			return strings.Contains(info, "cluster_state:ok") && strings.Contains(info, "cluster_slots_assigned:16384")
		})
	}
	up, p := harness.StartWithUpstream(t, harness.RedisStoreAt(nodes[0].Addr(), harness.StoreTimeout), harness.Created, harness.PaymentsRoute)
	for range 20 {
		req := harness.Request{Key: harness.NewKey(), Body: harness.NewKey()}
		p.SendAndReplay(t, req, 201)
		up.WantBodyExecutions(t, req.Body, 1)
	}
	nodes[2].Kill()
	p.AwaitStoreOutage()
}
