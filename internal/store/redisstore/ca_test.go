package redisstore_test

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"idemproxy/internal/setting"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// tlsArgs returns the options of a server that accepts TLS on port.
func tlsArgs(port, cert, key string) []string {
	return []string{
		"--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", cert,
		"--tls-auth-clients", "no",
	}
}

// A tlsTopology starts servers with a certificate. It returns the store's configuration, the server
// that holds the keys, and a function that gives any other server a new certificate.
type tlsTopology func(t *testing.T, cert, key string) (redisstore.Config, *testenv.RedisServer, func(cert, key string))

func singleWithTLS(t *testing.T, cert, key string) (redisstore.Config, *testenv.RedisServer, func(_, _ string)) {
	port := strconv.Itoa(testenv.FreePort())
	server := testenv.StartRedis(t, tlsArgs(port, cert, key)...)
	return redisstore.Config{URL: setting.Secret("rediss://127.0.0.1:" + port)}, server, func(_, _ string) {}
}

func clusterWithTLS(t *testing.T, cert, key string) (redisstore.Config, *testenv.RedisServer, func(_, _ string)) {
	port := strconv.Itoa(testenv.FreePort())
	node, _ := startNode(t, append(tlsArgs(port, cert, key), "--tls-cluster", "yes", "--cluster-announce-ip", "127.0.0.1")...)
	must(t, node.Client().ClusterAddSlotsRange(t.Context(), 0, slots-1).Err())
	waitForCluster(t, node, 1)
	return redisstore.Config{Addresses: []string{"127.0.0.1:" + port}, Cluster: "true"}, node, func(_, _ string) {}
}

// The Sentinel is behind a TLS proxy, because its own certificate can't be replaced while it runs.
func sentinelWithTLS(t *testing.T, cert, key string) (redisstore.Config, *testenv.RedisServer, func(_, _ string)) {
	port := strconv.Itoa(testenv.FreePort())
	master := testenv.StartRedis(t, tlsArgs(port, cert, key)...)
	sentinel := testenv.StartSentinel(t, "plain", master)
	sentinel.Do("sentinel", "monitor", "secure", "127.0.0.1", port, 2)
	shim := testenv.StartShim(t, startTLSProxy(t, sentinel.Addr(), cert, key))
	return redisstore.Config{Addresses: []string{shim.Addr()}, MasterName: "secure"}, master, func(cert, key string) {
		shim.Redirect(startTLSProxy(t, sentinel.Addr(), cert, key))
		sentinel.Do("client", "kill", "type", "normal")
		sentinel.Do("client", "kill", "type", "pubsub")
	}
}

func TestCAFileIsReloaded(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]tlsTopology{
		"single": singleWithTLS, "Cluster": clusterWithTLS, "Sentinel": sentinelWithTLS,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			oldCert, oldKey := writeCertificate(t, t.TempDir())
			newCert, newKey := writeCertificate(t, t.TempDir())
			c, server, renewOthers := start(t, oldCert, oldKey)
			c.TLS.CAFile = filepath.Join(t.TempDir(), "ca.pem")
			trust := func(cert string) {
				text, err := os.ReadFile(cert)
				must(t, err)
				writeFile(t, c.TLS.CAFile, string(text))
			}
			trust(oldCert)
			var reports atomic.Int64
			s, err := redisstore.Open(c, prefix, longTimeout, func([]string, error) { reports.Add(1) })
			must(t, err)
			defer s.Close()
			misnamed := c
			misnamed.TLS.ServerName = "elsewhere"
			otherName := open(t, misnamed, prefix, longTimeout)

			// A claim on a closed connection may fail, but not because of the certificate.
			reconnect := func() error {
				server.Do("client", "kill", "type", "normal")
				var err error
				testenv.Eventually(t, "a new connection", func() bool {
					err = tryClaim(t.Context(), s)
					return err == nil || strings.Contains(err.Error(), "x509")
				})
				return err
			}
			must(t, reconnect())

			writeFile(t, c.TLS.CAFile, "broken")
			testenv.Eventually(t, "a report", func() bool {
				must(t, reconnect())
				return reports.Load() > 0
			})

			trust(newCert)
			testenv.Eventually(t, "the replaced authority to be rejected", func() bool { return reconnect() != nil })

			server.Do("config", "set", "tls-cert-file", newCert, "tls-key-file", newKey)
			renewOthers(newCert, newKey)
			testenv.Eventually(t, "the new certificate to be accepted", func() bool { return reconnect() == nil })
			wantNotApplied(t, tryClaim(t.Context(), otherName))

			// the kind of connection that the store opens to a replica
			address := "127.0.0.1:" + server.Client().ConfigGet(t.Context(), "tls-port").Val()["tls-port"]
			must(t, s.QueryDirectly(t.Context(), address))
			if err := otherName.QueryDirectly(t.Context(), address); err == nil || !strings.Contains(err.Error(), "elsewhere") {
				t.Errorf("got error %v, want the name to be rejected", err)
			}
			server.Do("config", "set", "tls-cert-file", oldCert, "tls-key-file", oldKey)
			if err := s.QueryDirectly(t.Context(), address); err == nil || !strings.Contains(err.Error(), "x509") {
				t.Errorf("got error %v, want the replaced authority to be rejected", err)
			}
		})
	}
}
