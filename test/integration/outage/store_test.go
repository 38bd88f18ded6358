package outage

import (
	"context"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// An operator pauses PgBouncer to restart PostgreSQL behind it. Queries hang meanwhile.
func TestPgBouncerPauseFailsNothing(t *testing.T) {
	t.Parallel()
	db := testenv.StartPostgres(t)
	pooler, err := url.Parse(testenv.StartPgBouncer(t, db))
	if err != nil {
		t.Fatal(err)
	}
	pooler.Path = "/pgbouncer"
	admin := func(command string) {
		err := testenv.WithConn(pooler.String(), func(ctx context.Context, conn *pgx.Conn) error {
			return conn.PgConn().Exec(ctx, command).Close()
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	harness.RideOut(t, harness.PostgresStoreOn(db, harness.DefaultTimeout).Via(pooler.Host, harness.DefaultTimeout), func(p *harness.Proxy) {
		admin("PAUSE")
		db.Restart()
		p.AwaitStoreWaits(t, 1)
		admin("RESUME")
	})
}

// Each waiting request holds two of nginx's connections. With the proxy's default settings, 100 new
// keys a second would need more than there are.
func TestStoreOutageSparesUnguardedRequests(t *testing.T) {
	t.Parallel()
	const outage, keysPerSecond = time.Minute, 100
	redis, up := testenv.StartRedis(t), harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.RedisStoreAt(redis.Addr(), harness.DefaultTimeout), UpstreamURL: up.URL, Routes: harness.PaymentsRoute, Log: "level: error"})
	gateway, _ := startNginx(t, p.Addr)
	send := func(r harness.Request) (status int) {
		r.Host = "www.shop.example"
		if res, err := harness.RoundTrip(strings.TrimPrefix(gateway, "http://"), r); err == nil {
			status = res.Status
		}
		return status
	}
	before := p.MemoryKiB(t, "VmHWM")

	redis.Kill()
	var payments sync.WaitGroup
	var rejected atomic.Int64
	keys, reads, failed := 0, 0, 0
	for began := time.Now(); time.Since(began) < outage; reads++ {
		for range keysPerSecond / 10 {
			keys++
			payments.Go(func() {
				if send(harness.Request{Key: harness.NewKey()}) == 503 {
					rejected.Add(1)
				}
			})
		}
		if send(harness.Request{Method: "GET", Target: "/products"}) != 201 {
			failed++
		}
		time.Sleep(100 * time.Millisecond)
	}
	payments.Wait()
	growth := p.MemoryKiB(t, "VmHWM") - before
	t.Logf("%d of %d unguarded requests failed, %d of %d keys got 503, and the peak memory grew by %d KiB", failed, reads, rejected.Load(), keys, growth)
	if failed > 0 || rejected.Load() != int64(keys) || growth > 128<<10 {
		t.Error("want no unguarded request to fail, every key to get 503, and less than 128 MiB of growth")
	}
	up.WantExecutions(t, reads)
}
