package outage

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// python returns a command for Debian's interpreter, which also finds the packages that
// scripts/services.sh has unpacked.
func python(args ...string) *exec.Cmd {
	unpacked, _ := filepath.Abs("../../../.cache/services/root/usr/lib")
	libraries, _ := filepath.Glob(unpacked + "/*-linux-gnu*")
	cmd := exec.Command("/usr/bin/python3", args...)
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH="+unpacked+"/python3/dist-packages",
		"LD_LIBRARY_PATH="+strings.Join(libraries, ":"))
	return cmd
}

// A shop is a Python module in testdata, served by three gunicorn workers.
type shop struct {
	module    string
	addr, url string
	server    *testenv.Process
	db        *testenv.PostgresServer
}

// startShop starts testdata/shop.py, which uses Flask.
func startShop(t *testing.T) *shop {
	t.Helper()
	return startShopFrom(t, "shop")
}

func startShopFrom(t *testing.T, module string) *shop {
	t.Helper()
	if out, err := python("-c", "import flask, gunicorn, psycopg2").CombinedOutput(); err != nil {
		testenv.Unavailable(t, "Flask, gunicorn, and psycopg2 are missing; run make test SUITE=integration: %v\n%s", err, out)
	}
	addr := testenv.FreeAddr()
	s := &shop{module: module, addr: addr, url: "http://" + addr, db: testenv.StartPostgres(t)}
	s.db.Exec("CREATE TABLE payments (item text)")
	s.start(t)
	return s
}

func (s *shop) start(t *testing.T) {
	t.Helper()
	cmd := python("-m", "gunicorn", "--chdir", "testdata", "--bind", s.addr, "--workers", "3", "--preload",
		"--env", "DATABASE_URL="+s.db.URL(), s.module+":app")
	s.server = testenv.StartProcess(t, cmd, testenv.Responds(s.url+"/health", 200))
	t.Cleanup(s.stop)
}

// stop uses SIGQUIT, because SIGKILL would leave the workers running.
func (s *shop) stop() { s.server.Stop(syscall.SIGQUIT, testenv.Timeout) }

func (s *shop) executions(item string) int {
	return int(s.db.Query("SELECT count(*) FROM payments WHERE item = $1", item))
}

// Flask answers 500 while its database is down. Only the operation that reveals the outage may
// fail.
func TestFlaskDatabaseRestart(t *testing.T) {
	t.Parallel()
	s := startShop(t)
	_, c := startProxy(t, harness.Config{UpstreamURL: s.url, OutageTimeout: patient, Upstream: healthPath, Routes: harness.PaymentsRoute}, "/pay")
	c.Send(t, 5)
	c.AwaitHealthPath(t)
	s.db.Stop()
	c.SendDuringOutage(t, 20)
	s.db.Restart()
	c.Send(t, 5)
	c.WantFailedAtMost(t, 1, s.executions)
}

// After a worker has crashed, the probe of a slow "/" times out. Further probes must leave a worker
// free for the trial request, whose success lets the waiting payments through.
func TestSlowHomePageAfterCrash(t *testing.T) {
	t.Parallel()
	s := startShop(t)
	// The trial follows after 4 seconds. If probes occupied all workers, it would take more
	// than 12.
	p, c := startProxy(t, harness.Config{
		UpstreamURL: s.url, OutageTimeout: "11s",
		Routes: harness.PaymentsRoute + "\n  - {name: crash, path: /crash}",
	}, "/pay")
	c.Send(t, 1)
	crasher := &Client{URL: "http://" + p.Addr + "/crash"}
	crasher.Send(t, 1)
	p.AwaitLog(t, "upstream is down")
	c.Start(t, 24)
	c.WantFailedAtMost(t, 0, s.executions)
	rejected := 0
	for _, op := range c.operations {
		if op.attempts > 1 {
			rejected++
		}
	}
	if rejected > 0 {
		t.Errorf("%d healthy payments were rejected before they succeeded, want 0", rejected)
	}
}
