package operations

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestVersionVariableDoesNotAffectKeys(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.FileStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Env: []string{"IDEMPROXY_VERSION=0.2.0"}})
	req := harness.Request{Key: harness.NewKey()}
	first := p.Send(t, req).WantFresh(t, 201)
	p.Env = []string{"IDEMPROXY_VERSION=0.3.0"}
	p.Restart()
	p.Send(t, req).WantReplayOf(t, first)
	up.WantExecutions(t, 1)
}

// Environment variables can add list elements that are not in the configuration file. The added
// route must guard requests, and the added encryption key must keep responses from being stored in
// plaintext.
func TestEnvironmentAddsListElements(t *testing.T) {
	t.Parallel()
	route := []string{"IDEMPROXY_ROUTES_0_NAME=payments", "IDEMPROXY_ROUTES_0_PATH=/pay"}
	key := []string{"IDEMPROXY_STORE_ENCRYPTION_KEYS_0_ID=a", "IDEMPROXY_STORE_ENCRYPTION_KEYS_0_KEY=" + strings.Repeat("ab", 32)}
	for _, encrypted := range []bool{false, true} {
		path := filepath.Join(t.TempDir(), "idemproxy.db")
		up := harness.NewUpstream(t, harness.Created)
		s := harness.Config{Store: harness.FileStoreAt(path), UpstreamURL: up.URL, Routes: "  []", Env: route}
		if encrypted {
			s.Env = append(key, route...)
		}
		p := harness.Start(t, s)
		first := p.Send(t, harness.Request{Key: "k"}).WantFresh(t, http.StatusCreated)
		p.Send(t, harness.Request{Key: "k"}).WantReplayOf(t, first)
		up.WantExecutions(t, 1)
		p.Stop()
		stored, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if bytes.Contains(stored, []byte(`{"execution":1}`)) == encrypted {
			t.Errorf("store contains the plaintext response = %v, want %v", encrypted, !encrypted)
		}
	}
}

func TestFileWithoutRoutes(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, "")
	keyed := harness.Request{Target: "/any/path", Key: harness.NewKey()}
	p.SendAndReplay(t, keyed, 201)
	p.Send(t, harness.Request{}).WantFresh(t, 201)
	up.WantExecutions(t, 2)

	p.Reconfigure(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: "  []"})
	p.Reload()
	p.AwaitReloads(t, "success", 1)
	p.Send(t, keyed).WantFresh(t, 201)
	up.WantExecutions(t, 3)
}

func TestOnlyRouteComesFromEnvironment(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Env: []string{
		"IDEMPROXY_ROUTES_0_NAME=payments", "IDEMPROXY_ROUTES_0_PATH=/pay", "IDEMPROXY_ROUTES_0_IDENTITY_HEADER=X-User",
	}})
	key := harness.NewKey()
	for _, user := range []string{"ann", "bob"} {
		p.SendAndReplay(t, harness.Request{Key: key, Header: []string{"X-User: " + user}}, 201)
	}
	up.WantExecutions(t, 2)
}
