package stores

import (
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Behind a load balancer, a Cluster's nodes may not know their own addresses. Their slot map and
// their redirects then have only ports.
func TestClusterWithUnknownEndpoints(t *testing.T) {
	t.Parallel()
	var nodes []*testenv.RedisServer
	var bus string
	for i := range 2 {
		bus = strconv.Itoa(testenv.FreePort())
		nodes = append(nodes, testenv.StartRedis(t, "--cluster-enabled", "yes", "--cluster-port", bus,
			"--cluster-preferred-endpoint-type", "unknown-endpoint"))
		nodes[i].Do("cluster", "addslotsrange", i*8192, i*8192+8191)
	}
	nodes[0].Do("cluster", "meet", "127.0.0.1", nodes[1].Port(), bus)
	for _, node := range nodes {
		harness.Eventually(t, "the Cluster to form", func() bool {
			return strings.Contains(node.Client().ClusterInfo(t.Context()).Val(), "cluster_state:ok")
		})
	}

	up := harness.NewUpstream(t, harness.Created)
	s := harness.RedisStoreAt(nodes[0].Addr(), harness.StoreTimeout)
	p := harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: harness.PaymentsRoute, SkipReadyWait: true})
	payments := newPayments(40)
	for _, r := range payments {
		p.SendAndReplay(t, r, 201)
	}
	up.WantExecutions(t, len(payments))
	for i, node := range nodes {
		if len(node.Client().Keys(t.Context(), s.Prefix+"[^.]*").Val()) == 0 {
			t.Errorf("node %d has no keys", i)
		}
	}
}
