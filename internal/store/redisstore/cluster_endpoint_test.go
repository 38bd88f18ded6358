package redisstore_test

import (
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// Managed services expose a Cluster through one address, with TLS and an ACL user. The last node
// has HELLO disabled, so the store has to detect the Cluster from a MOVED reply.
func TestClusterBehindOneAddress(t *testing.T) {
	t.Parallel()
	ca, key := writeCertificate(t, t.TempDir())
	var nodes []*testenv.RedisServer
	var addrs, buses []string
	for i := range 3 {
		port := strconv.Itoa(testenv.FreePort())
		args := []string{"--tls-port", port, "--tls-cert-file", ca, "--tls-key-file", key, "--tls-ca-cert-file", ca, "--tls-cluster", "yes", "--tls-auth-clients", "no"}
		if i == 2 {
			args = append(args, "--rename-command", "hello", "")
		}
		node, bus := startNode(t, args...)
		admin := node.Client()
		must(t, admin.ClusterAddSlotsRange(t.Context(), i*slots/3, (i+1)*slots/3-1).Err())
		must(t, admin.Do(t.Context(), "acl", "setuser", "app", "on", ">s3cret/", "~*", "+@all").Err())
		for j, other := range addrs {
			must(t, admin.Do(t.Context(), "cluster", "meet", "127.0.0.1", strings.TrimPrefix(other, "127.0.0.1:"), buses[j]).Err())
		}
		nodes, addrs, buses = append(nodes, node), append(addrs, "127.0.0.1:"+port), append(buses, bus)
	}
	for _, node := range nodes {
		waitForCluster(t, node, len(nodes))
		must(t, node.Client().Do(t.Context(), "acl", "setuser", "default", "-@all", "+info", "+cluster").Err())
	}
	tls := redisstore.TLSConfig{CAFile: ca}
	url := "rediss://app:s3cret%2F@"
	for name, c := range map[string]redisstore.Config{
		"url":           {URL: setting.Secret(url + addrs[0]), TLS: tls},
		"url_file":      {URLFile: writeFile(t, filepath.Join(t.TempDir(), "url"), url+addrs[1]), TLS: tls},
		"address":       {Addresses: addrs[:1], Username: "app", Password: "s3cret/", TLS: tls},
		"true":          {URL: setting.Secret(url + addrs[0]), TLS: tls, Cluster: "true"},
		"without HELLO": {URL: setting.Secret(url + addrs[2]), TLS: tls},
	} {
		t.Run(name, func(t *testing.T) {
			prefix := prefix + name + ":"
			s := open(t, c, prefix, longTimeout)
			for range 20 {
				must(t, tryClaim(t.Context(), s))
			}
			if n := countEntries(t, open(t, c, prefix, longTimeout)); n != 20 && name != "without HELLO" {
				t.Errorf("a newly opened store listed %d entries, want 20", n)
			}
		})
	}
	t.Run("reachable later", func(t *testing.T) {
		shim := testenv.StartShim(t, "127.0.0.1:1")
		s := open(t, redisstore.Config{URL: setting.Secret(url + shim.Addr()), TLS: tls}, prefix, longTimeout)
		wantNotApplied(t, tryClaim(t.Context(), s))
		shim.Redirect(addrs[0])
		testenv.Eventually(t, "a claim", func() bool { return tryClaim(t.Context(), s) == nil })
		for range 20 {
			must(t, tryClaim(t.Context(), s))
		}
	})
	for i, node := range nodes {
		if stats := node.Client().Info(t.Context(), "commandstats").Val(); strings.Contains(stats, "cmdstat_command:") || !strings.Contains(stats, "evalsha") {
			t.Errorf("node %d: want EVALSHA and no COMMAND calls, got:\n%s", i, stats)
		}
	}
	t.Run("a master is down", func(t *testing.T) {
		s := open(t, redisstore.Config{URL: setting.Secret(url + addrs[0]), TLS: tls}, prefix, 2*time.Second)
		testenv.Eventually(t, "Check to succeed", func() bool { _, err := s.Check(t.Context()); return err == nil })
		nodes[1].Kill()
		testenv.Eventually(t, "Check to report the master", func() bool {
			_, err := s.Check(t.Context())
			return err != nil && strings.Contains(err.Error(), addrs[1])
		})
	})
}

// countEntries returns the number of entries that List returns across all pages.
func countEntries(t *testing.T, s driver.Store) (n int) {
	t.Helper()
	for cursor := ""; ; {
		page, next, err := s.List(t.Context(), driver.AllEntries, cursor, 100)
		must(t, err)
		n += len(page)
		if cursor = next; cursor == "" {
			return n
		}
	}
}
