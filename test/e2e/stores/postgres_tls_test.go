package stores

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// Without sslrootcert, sslmode=verify-ca trusts the system's authorities, from which anyone can get
// a certificate. The proxy must then check the host name too, before it logs in.
func TestPostgresVerifyCAWithSystemRootsChecksHost(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the test replaces the system's authorities with SSL_CERT_FILE")
	}
	t.Parallel()
	ca := harness.NewCA(t)
	server := startPostgresWithTLS(t, ca)
	_, port, _ := net.SplitHostPort(server.Addr())
	up := harness.NewUpstream(t, harness.Created)
	config := func(host, parameters string) harness.Config {
		url := "postgres://postgres@" + net.JoinHostPort(host, port) + "/postgres?sslmode=verify-ca" + parameters
		return harness.Config{
			Store:       harness.Store{YAML: fmt.Sprintf(`type: postgres, key_prefix: "tls:", timeout: 30s, postgres: {url: %q}`, url)},
			UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Env: []string{"SSL_CERT_FILE=" + ca.File, "PGSSLROOTCERT="},
		}
	}

	// The certificate names 127.0.0.1, and not localhost.
	t.Run("matching host", func(t *testing.T) {
		harness.Start(t, config("127.0.0.1", "")).SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	})
	t.Run("other host with sslrootcert", func(t *testing.T) {
		harness.Start(t, config("localhost", "&sslrootcert="+ca.File)).SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	})
	t.Run("other host", func(t *testing.T) {
		cfg := config("localhost", "")
		file := filepath.Join(t.TempDir(), "idemproxy.yaml")
		harness.WriteFile(t, file, cfg.YAML(testenv.FreeAddr(), testenv.FreeAddr()))
		cmd := harness.Command("keys", "list", "-c", file)
		cmd.Env = append(cmd.Env, cfg.Env...)
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "wanted to match localhost") {
			t.Errorf("got error %v, want the certificate to be rejected for its host name:\n%s", err, out)
		}
	})
}

// startPostgresWithTLS starts a server with a certificate from ca.
func startPostgresWithTLS(t *testing.T, ca *harness.CA) *testenv.PostgresServer {
	t.Helper()
	server := testenv.StartPostgres(t)
	renewPostgresCertificate(t, server, ca)
	return server
}

// renewPostgresCertificate restarts server with a new certificate from ca.
func renewPostgresCertificate(t *testing.T, server *testenv.PostgresServer, ca *harness.CA) {
	t.Helper()
	certFile, keyFile := ca.Issue("server", "database")
	writePostgresFile(t, server, "server.crt", readFile(t, certFile))
	writePostgresFile(t, server, "server.key", readFile(t, keyFile))
	server.Restart("ssl=on")
}

// writePostgresFile writes a file in the server's data directory.
func writePostgresFile(t *testing.T, server *testenv.PostgresServer, name, content string) {
	t.Helper()
	file := filepath.Join(server.DataDir(), name)
	harness.WriteFile(t, file, content)
	if owner := server.Owner(); owner != nil {
		if err := os.Chown(file, int(owner.Uid), int(owner.Gid)); err != nil {
			t.Fatal(err)
		}
	}
}
