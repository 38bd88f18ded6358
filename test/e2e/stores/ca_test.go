package stores

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A tlsStore is a store's server whose certificate can be renewed.
type tlsStore struct {
	yaml       string // the store section
	renew      func(*harness.CA)
	disconnect func()
}

func postgresTrusting(mode string) func(*testing.T, *harness.CA, string) tlsStore {
	return func(t *testing.T, ca *harness.CA, caFile string) tlsStore {
		server := startPostgresWithTLS(t, ca)
		url := "postgres://postgres@" + server.Addr() + "/postgres?application_name=proxy&sslmode=" + mode + "&sslrootcert=" + caFile
		return tlsStore{
			yaml:  fmt.Sprintf(`type: postgres, key_prefix: "tls:", timeout: 5s, postgres: {url: %q}`, url),
			renew: func(ca *harness.CA) { renewPostgresCertificate(t, server, ca) },
			disconnect: func() {
				server.Exec("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'proxy'")
			},
		}
	}
}

func redisTrusting(t *testing.T, ca *harness.CA, caFile string) tlsStore {
	port := strconv.Itoa(testenv.FreePort())
	cert, key := ca.Issue("server", "redis")
	server := testenv.StartRedis(t, "--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no")
	return tlsStore{
		yaml: fmt.Sprintf(`type: redis, key_prefix: "tls:", timeout: 5s, redis: {url: "rediss://127.0.0.1:%s", tls: {ca_file: %q}}`, port, caFile),
		renew: func(ca *harness.CA) {
			cert, key := ca.Issue("server", "redis")
			server.Do("config", "set", "tls-cert-file", cert, "tls-key-file", key)
		},
		disconnect: func() { server.Do("client", "kill", "type", "normal") },
	}
}

func TestStoreCAFileIsReloaded(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*testing.T, *harness.CA, string) tlsStore{
		"redis": redisTrusting, "verify-full": postgresTrusting("verify-full"), "verify-ca": postgresTrusting("verify-ca"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old, renewed := harness.NewCA(t), harness.NewCA(t)
			caFile := filepath.Join(t.TempDir(), "ca.pem")
			trust := func(ca *harness.CA) {
				text, err := os.ReadFile(ca.File)
				if err != nil {
					t.Fatal(err)
				}
				harness.WriteFile(t, caFile, string(text))
			}
			trust(old)
			store := start(t, old, caFile)
			p := harness.Start(t, harness.Config{
				Store: harness.Store{YAML: store.yaml}, UpstreamURL: harness.NewUpstream(t, harness.Created).URL,
				Routes: harness.PaymentsRoute, OutageTimeout: "1s",
			})
			pays := func() bool { return p.Send(t, harness.Request{Key: harness.NewKey()}).Status == 201 }

			harness.WriteFile(t, caFile, "broken")
			harness.Eventually(t, "a report", func() bool {
				store.disconnect()
				harness.Eventually(t, "a payment with the previous file", pays)
				return p.Metric(t, "idemproxy_file_reload_failures_total") > 0
			})
			p.AwaitLog(t, `"level":"error"`, "file reload failed")

			trust(renewed)
			harness.Eventually(t, "the replaced authority to be rejected", func() bool {
				store.disconnect()
				first := pays()
				return !first && !pays()
			})
			p.AwaitLog(t, "unknown authority")

			store.renew(renewed)
			harness.Eventually(t, "a payment with the new file", pays)
		})
	}
}
