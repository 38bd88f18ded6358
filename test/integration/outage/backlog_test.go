package outage

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// This file tests that the operations which the proxy has delayed don't overrun a service with
// limited capacity.

// steadyRate is the number of operations a second that keeps a busyService 38% busy.
const steadyRate = 60

// A busyService is testdata/busy.py behind nginx and uWSGI, whose 16 workers can handle 160
// payments a second. Another 64 fit in the listen queue of uWSGI's Unix socket, and nginx answers
// the rest with 502.
type busyService struct {
	url      string
	payments testenv.LogFile
}

func startBusyService(t *testing.T) *busyService {
	t.Helper()
	dir, addr := t.TempDir(), testenv.FreeAddr()
	socket, payments := filepath.Join(dir, "socket"), filepath.Join(dir, "payments")
	// uWSGI also searches the installed ones
	plugins, _ := filepath.Abs("../../../.cache/services/root/usr/lib/uwsgi/plugins")
	cmd := exec.Command(testenv.RequireProgram(t, "uwsgi-core"), "--plugins-dir", plugins, "--plugins", "python3",
		"--socket", socket, "--listen", "64", "--threads", "16", "--disable-logging",
		"--need-app", "--wsgi-file", "testdata/busy.py", "--env", "PAYMENTS="+payments)
	testenv.StartProcess(t, cmd, func() error {
		_, err := os.Stat(socket)
		return err
	})
	startNginxAt(t, addr, "uwsgi_param REQUEST_METHOD $request_method; uwsgi_param CONTENT_LENGTH $content_length; uwsgi_pass unix:"+socket)
	return &busyService{url: "http://" + addr, payments: testenv.LogFile(payments)}
}

func (s *busyService) executions(item string) int { return strings.Count(s.payments.String(), item) }

// wantBacklogToDrain sends operations at steadyRate for one second before an interruption, three
// during it, and three after it. It checks that each is executed once. The proxy has its default
// settings.
func wantBacklogToDrain(t *testing.T, store harness.Store, interrupt func(*harness.Proxy) (end func())) {
	t.Helper()
	s := startBusyService(t)
	p, c := startProxy(t, harness.Config{Store: store, UpstreamURL: s.url, Routes: harness.PaymentsRoute}, "/pay")
	c.Hosts = []string{"www.shop.example"}
	c.Send(t, 1) // returns once uWSGI has loaded the application

	// A ticker drops the ticks that a busy machine misses, so the test itself causes no burst.
	ticks := time.Tick(time.Second / steadyRate)
	send := func(n int) {
		for range n {
			<-ticks
			c.Start(t, 1)
		}
	}
	send(steadyRate - 1)
	end := interrupt(p)
	send(3 * steadyRate)
	p.AwaitMetricAtLeast(t, `in_flight{route="payments"}`, 2*steadyRate) // more than the service can take at once
	end()
	send(3 * steadyRate)
	c.WantFailedAtMost(t, 0, s.executions)
}

func TestBacklogAfterRedisRestart(t *testing.T) {
	t.Parallel()
	redis := testenv.StartRedis(t, "--appendonly", "yes")
	wantBacklogToDrain(t, harness.RedisStoreAt(redis.Addr(), harness.DefaultTimeout), func(*harness.Proxy) func() {
		redis.Stop()
		return func() { redis.Restart() }
	})
}

func TestBacklogAfterPause(t *testing.T) {
	t.Parallel()
	wantBacklogToDrain(t, harness.MemoryStore(), func(p *harness.Proxy) func() { return startPause(t, p) })
}
