package e2e

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestFailedCertificateReloadIsReported(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	p := a.startTLS(setup{store: memory(), upstream: newUpstream(t, created).url, routes: payments}, "")
	write(t, filepath.Join(a.dir, "server.pem"), "broken")
	eventually(t, "counted", func() bool {
		if name, err := a.shakesHands(p, &tls.Config{}); err != nil || name != "first" {
			t.Fatalf("certificate %q, %v; want the previous one", name, err)
		}
		return p.metric(t, "idemproxy_file_reload_failures_total") > 0
	})
	p.logged(t, `"level":"error"`, "file reload failed", "server.pem")
}

func TestRemovedControlTokenIsRevoked(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "token")
	write(t, file, controlToken)
	c := &controlled{control: local(freePort())}
	c.proxy = start(t, setup{
		store: memory(), upstream: newUpstream(t, created).url, routes: payments,
		control: fmt.Sprintf("listen: %q, token_file: %q", c.control, file),
	})
	c.secret(controlToken)
	expect := func(status int, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "status "+itoa(status), func() bool { return c.ask(t, "GET", "/api/status", "").status == status })
	}
	expect(401, os.Rename(file, file+".old"))
	expect(200, os.Rename(file+".old", file)) // with its original modification time
	expect(401, os.Truncate(file, 0))
	c.logged(t, `"level":"error"`, "file reload failed", file)
	c.counted(t, map[string]float64{"file_reload_failures_total": 2})
}
