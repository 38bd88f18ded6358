package e2e

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// slowly is the address of a way to target that takes its time for each new connection.
func slowly(t *testing.T, target string, delay time.Duration) string {
	t.Helper()
	l := listen(t)
	serve(t, l, func(client net.Conn) {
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
	redis := needRedis(t)
	for _, delay := range []time.Duration{90 * time.Millisecond, 300 * time.Millisecond, time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			t.Parallel()
			k := newShim(t, strings.TrimPrefix(redis.url, "redis://"))
			s := redisVia(slowly(t, k.addr, delay), 500*time.Millisecond)
			up, p := startBoth(t, s, created, payments)
			large := strings.Repeat("x", 20_000) // has a connection of its own
			var reqs []request
			for range 40 {
				reqs = append(reqs, request{key: newKey(), body: newKey() + large})
			}
			var crowd sync.WaitGroup
			for i, req := range reqs {
				crowd.Go(func() {
					if i%20 == 10 {
						k.cut()
					}
					p.settled(t, req)
				})
			}
			crowd.Wait()
			p.waitStore()
			for _, req := range reqs {
				up.executed(t, req.body, 1)
			}
		})
	}
}

// Managed services hand out one address of a Cluster. All keys work, and the proxy reports an outage
// unless every master takes claims.
func TestRedisClusterBehindOneAddress(t *testing.T) {
	t.Parallel()
	const slots = 16384
	var nodes []*redisProcess
	for i := range 3 {
		bus := freePort()
		node := startProcess(t, "--cluster-enabled", "yes", "--cluster-port", fmt.Sprint(bus), "--cluster-require-full-coverage", "no")
		add := []any{"cluster", "addslots"}
		for slot := i * slots / 3; slot < (i+1)*slots/3; slot++ {
			add = append(add, slot)
		}
		node.do(add...)
		for _, other := range nodes {
			other.do("cluster", "meet", "127.0.0.1", node.port, bus)
		}
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		eventually(t, "a Cluster", func() bool {
			info := fmt.Sprint(node.do("cluster", "info"))
			return strings.Contains(info, "cluster_state:ok") && strings.Contains(info, "cluster_slots_assigned:16384")
		})
	}
	up, p := startBoth(t, redisVia(nodes[0].addr(), storeTimeout), created, payments)
	for range 20 {
		req := request{key: newKey(), body: newKey()}
		p.twice(t, req, 201)
		up.executed(t, req.body, 1)
	}
	nodes[2].kill()
	p.reportsStoreOutage()
}
