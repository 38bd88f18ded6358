package forms

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"idemproxy/test/integration/outage"
	"idemproxy/test/support/testenv"
)

const paymentsConfig = `
server: {outage_timeout: 5m}
upstream: {health_path: /}
store: {type: memory}
routes:
  - {name: payments, path: /wp-admin/admin-post.php}
`

// WordPress answers 500 while its database is down. Only the operation that reveals the outage may
// fail.
func TestWordPressDatabaseRestart(t *testing.T) {
	a := startWordPress(t)
	dir := t.TempDir()
	addr := testenv.FreeAddr()
	admin := testenv.FreeAddr()
	must(t, os.WriteFile(filepath.Join(dir, "idemproxy.yaml"), []byte(paymentsConfig), 0o600))
	proxy := serve(t, dir, addr, testenv.RequireBinary(t), "serve", "--config", "idemproxy.yaml", "--listen", addr, "--admin-listen", admin, "--upstream", "http://"+a.addr)
	c := &outage.Client{URL: "http://" + addr + "/wp-admin/admin-post.php?action=pay", AdminAddr: admin, Log: proxy.Log}

	c.Send(t, 5)
	c.AwaitHealthPath(t)
	a.database.Stop(syscall.SIGTERM, testenv.Timeout)
	c.SendDuringOutage(t, 20)
	serve(t, a.dir, os.Getenv("DB_HOST"), a.database.Cmd.Args...)
	c.Send(t, 5)
	c.WantFailedAtMost(t, 1, func(item string) int { return a.rows(t, item) })
}
