package redisstore_test

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"idemproxy/internal/setting"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// distantTimeout is long enough for one round trip through startDistantShim, but not for two.
const distantTimeout = time.Second

func startDistantShim(t *testing.T, target string) *testenv.Shim {
	t.Helper()
	shim := testenv.NewShim(target)
	shim.OnRequest = func([]byte) bool {
		time.Sleep(distantTimeout * 55 / 100)
		return true
	}
	must(t, shim.Listen())
	t.Cleanup(shim.Close)
	return shim
}

// A new connection may need a second round trip, for SELECT or for the eviction policy. The
// resulting timeout must not close the connection, because its replacement would need that round
// trip too.
func TestDistantConnectionGetsWarm(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		database   string
		noeviction bool
	}{
		"another database":   {"/3", false},
		"require_noeviction": {"/0", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			shim := startDistantShim(t, testenv.StartRedis(t).Addr())
			c := redisstore.Config{URL: setting.Secret("redis://" + shim.Addr() + tc.database), PoolSize: 1, RequireNoeviction: tc.noeviction}
			s := open(t, c, prefix, distantTimeout)
			testenv.Eventually(t, "a claim succeeds", func() bool { return tryClaim(t.Context(), s) == nil })
		})
	}
}

// Check makes five consecutive round trips to a Cluster of three masters.
func TestDistantClusterPassesCheck(t *testing.T) {
	t.Parallel()
	nodes, _ := startCluster(t)
	c := redisstore.Config{RequireNoeviction: true}
	for _, node := range nodes {
		addr := startDistantShim(t, node.Addr()).Addr()
		c.Addresses = append(c.Addresses, addr)
		must(t, node.Client().ConfigSet(t.Context(), "cluster-announce-port", strconv.Itoa(testenv.Port(addr))).Err())
	}
	testenv.Eventually(t, "every node announces only shims", func() bool {
		for _, node := range nodes {
			for _, owned := range node.Client().ClusterSlots(t.Context()).Val() {
				if !slices.Contains(c.Addresses, owned.Nodes[0].Addr) {
					return false
				}
			}
		}
		return true
	})
	s := open(t, c, prefix, distantTimeout)
	testenv.Eventually(t, "Check succeeds", func() bool {
		_, err := s.Check(t.Context())
		return err == nil
	})
}

// The TLS handshake and the login together take as long as would mark a nearby Sentinel as hung.
func TestDistantSentinelWithTLS(t *testing.T) {
	t.Parallel()
	const roundTrip = 700 * time.Millisecond
	ca, key := writeCertificate(t, t.TempDir())
	sentinel := testenv.StartSentinel(t, "m", testenv.StartRedis(t))
	shim := testenv.StartShim(t, startTLSProxy(t, sentinel.Addr(), ca, key))
	shim.DelayReplies(roundTrip)
	c := redisstore.Config{Addresses: []string{shim.Addr()}, MasterName: "m", ConnectTimeout: 4 * time.Second}
	c.TLS, c.Sentinel.TLS = redisstore.TLSConfig{Enabled: new(false), CAFile: ca}, new(true)
	s := open(t, c, prefix, roundTrip*3/2)
	testenv.Eventually(t, "a claim succeeds", func() bool { return tryClaim(t.Context(), s) == nil })
}
