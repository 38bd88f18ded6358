package stores

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// startRedisWithTLS starts a server that requires a client certificate from ca on its TLS port. It
// also returns the address of that port.
func startRedisWithTLS(t *testing.T, ca *harness.CA, args ...string) (*testenv.RedisServer, string) {
	t.Helper()
	port := testenv.FreePort()
	cert, key := ca.Issue("server", "redis")
	args = append(args, "--tls-port", strconv.Itoa(port), "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", ca.File)
	return testenv.StartRedis(t, args...), harness.LocalAddr(port)
}

// TestRedisConnectionSettings has a case for each way of reaching a single Redis server, and for
// the login to Sentinels. Other tests cover Clusters and failovers.
func TestRedisConnectionSettings(t *testing.T) {
	t.Parallel()
	ca := harness.NewCA(t)
	socket := filepath.Join(t.TempDir(), "s")
	server, secure := startRedisWithTLS(t, ca, "--unixsocket", socket)
	server.Do("acl", "setuser", "app", "on", ">"+storePassword, "~*", "+@all")
	cert, key := ca.Issue("client", "proxy")
	pair := fmt.Sprintf("cert_file: %q, key_file: %q", cert, key)
	verified := pair + ", ca_file: " + ca.File
	byName := strings.Replace(secure, "127.0.0.1", "localhost", 1) // which the certificate doesn't name

	sentinel := testenv.StartSentinel(t, "m", server)
	sentinel.Do("acl", "setuser", "watcher", "on", ">password-of-sentinels", "allchannels", "+@all")
	sentinel.Do("acl", "setuser", "default", "off")
	server.Do("acl", "setuser", "default", "resetpass", ">password-of-default")
	const login = ", username: app, password: " + storePassword

	for name, settings := range map[string]string{
		"password in the URL":  urlSetting("redis://app:" + storePassword + "@" + server.Addr() + "/1"),
		"password_file":        urlSetting(server.URL()) + ", username: app, password_file: " + tempFile(t, storePassword+"\n"),
		"url_file":             "url_file: " + tempFile(t, "redis://:password-of-default@"+server.Addr()),
		"addresses":            fmt.Sprintf("addresses: [%q], db: 2, cluster: 'false'", server.Addr()) + login,
		"Unix socket":          urlSetting("unix://"+socket) + login,
		"client certificate":   urlSetting("rediss://"+secure) + ", tls: {" + verified + "}" + login,
		"server_name":          urlSetting("rediss://"+byName) + ", tls: {server_name: 127.0.0.1, " + verified + "}" + login,
		"insecure_skip_verify": urlSetting("rediss://"+byName) + ", tls: {insecure_skip_verify: true, " + pair + "}" + login,
		"Sentinel's user and password_file": fmt.Sprintf("addresses: [%q], master_name: m, sentinel: {username: watcher, password_file: %q}",
			sentinel.Addr(), tempFile(t, "password-of-sentinels")) + login,
	} {
		t.Run(name, func(t *testing.T) { startPayer(t, "redis", settings).wantPayment(t) })
	}
}

func TestRedisClientCertificateIsRenewed(t *testing.T) {
	t.Parallel()
	old, renewed := harness.NewCA(t), harness.NewCA(t)
	server, addr := startRedisWithTLS(t, old)
	cert, key := old.Issue("client", "proxy")
	p := startPayer(t, "redis", fmt.Sprintf(`url: "rediss://%s", tls: {ca_file: %q, cert_file: %q, key_file: %q}`, addr, old.File, cert, key))
	p.wantPayment(t)

	server.Do("config", "set", "tls-ca-cert-file", renewed.File)
	p.awaitRejection(t, func() { server.Do("client", "kill", "type", "normal") })

	renewedCert, renewedKey := renewed.Issue("client", "proxy")
	harness.WriteFile(t, key, readFile(t, renewedKey))
	harness.WriteFile(t, cert, readFile(t, renewedCert))
	p.wantPayment(t)
}
