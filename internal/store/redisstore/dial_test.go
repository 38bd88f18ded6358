package redisstore_test

import (
	"crypto/tls"
	"io"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// A command that times out before it gets a connection fails with ErrNotApplied.
func TestConnectTimeoutIsNotApplied(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections but never replies
	must(t, err)
	defer l.Close()
	s := open(t, configFor(l.Addr().String()), prefix, 100*time.Millisecond)
	for range 3 {
		wantNotApplied(t, tryClaim(t.Context(), s))
	}
}

// Data that is still in the kernel's send buffer when a command times out must be discarded, not
// delivered when the server resumes.
func TestTimedOutCommandIsNotDelivered(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	s := open(t, configFor(server.Addr()), prefix, time.Second)
	testenv.Eventually(t, "a claim", func() bool { return tryClaim(t.Context(), s) == nil })
	clients := func() []string {
		list, err := server.Client().ClientList(t.Context()).Result()
		must(t, err)
		return regexp.MustCompile(`(?m)^id=\d+`).FindAllString(list, -1)
	}
	before := clients() // the pool may give the next command any of these connections
	server.Pause()
	id, c := newID(), newClaim()
	// larger than the server's receive buffer, smaller than the client's send buffer
	c.Data = make([]byte, 1<<20)
	_, _, err := s.Swap(t.Context(), id, driver.Version{}, c)
	wantInDoubt(t, err)
	server.Resume()
	testenv.Eventually(t, "the server to close the connection", func() bool {
		now := clients()
		return slices.ContainsFunc(before, func(client string) bool { return !slices.Contains(now, client) })
	})
	if exists(t, server, id) {
		t.Fatal("the claim was delivered after it timed out")
	}
}

func TestSentinelsWithPasswords(t *testing.T) {
	t.Parallel()
	ca, key := writeCertificate(t, t.TempDir())
	port := strconv.Itoa(testenv.FreePort())
	master := testenv.StartRedis(t, "--tls-port", port, "--tls-cert-file", ca, "--tls-key-file", key, "--tls-ca-cert-file", ca, "--tls-auth-clients", "no")
	must(t, master.Client().Do(t.Context(), "acl", "setuser", "app", "on", ">redis", "~*", "+@all").Err())
	must(t, master.Client().Do(t.Context(), "acl", "setuser", "default", ">redis").Err())
	sentinel := testenv.StartSentinel(t, "plain", master)
	admin := sentinel.Client().Conn()
	defer admin.Close()
	must(t, admin.Do(t.Context(), "sentinel", "monitor", "secure", "127.0.0.1", port, 1).Err())
	base := redisstore.Config{Addresses: []string{sentinel.Addr()}, MasterName: "plain", Password: "redis", DB: 3}
	works := func(name string, c redisstore.Config) {
		t.Helper()
		if err := tryClaim(t.Context(), open(t, c, prefix, longTimeout)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	user := base
	user.Username = "app"
	works("Sentinels that don't know the user", user)
	secure, off := base, false
	secure.MasterName, secure.TLS, secure.Sentinel.TLS = "secure", redisstore.TLSConfig{CAFile: ca}, &off
	works("TLS for Redis alone", secure)
	on, alone := true, base
	alone.Addresses = []string{startTLSProxy(t, sentinel.Addr(), ca, key)}
	alone.TLS, alone.Sentinel.TLS = redisstore.TLSConfig{Enabled: &off, CAFile: ca}, &on
	works("TLS for Sentinels alone", alone)

	must(t, admin.Do(t.Context(), "acl", "setuser", "default", "resetpass", ">redis").Err())
	works("same password as Redis", base)
	must(t, admin.Do(t.Context(), "acl", "setuser", "default", "resetpass", ">sentinel").Err())
	err := tryClaim(t.Context(), open(t, base, prefix, longTimeout))
	wantNotApplied(t, err)
	if !strings.Contains(err.Error(), "sentinel.password") {
		t.Errorf("error %v does not name the setting", err)
	}
	own := base
	own.Sentinel.Password = "sentinel"
	works("separate Sentinel password", own)
	if info := master.Client().Info(t.Context(), "keyspace").Val(); !strings.Contains(info, "db3:keys=5") || strings.Contains(info, "db0") {
		t.Errorf("the claims are not in database 3: %s", info)
	}
}

// startTLSProxy starts a TLS-terminating proxy in front of target and returns its address.
func startTLSProxy(t *testing.T, target, cert, key string) string {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(cert, key)
	must(t, err)
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}})
	must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", target)
			if err != nil {
				_ = client.Close()
				continue
			}
			go func() { _, _ = io.Copy(server, client); _ = server.Close() }()
			go func() { _, _ = io.Copy(client, server); _ = client.Close() }()
		}
	}()
	return l.Addr().String()
}
