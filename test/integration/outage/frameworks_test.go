package outage

import (
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A site is a real framework that stores payments in its database.
type site struct {
	url, path, query            string // where a payment is posted
	stopDatabase, startDatabase func()
	payments                    func() string // returns the items of all rows
}

// Each framework answers 500 while its database is down, and without a health_path, no probe
// notices that. If new keys didn't wait after a streak of 500s, all of the outage's 75, 150, and 45
// operations would be lost.
func TestDatabaseOutageWithDefaults(t *testing.T) {
	// A busy machine leaves gaps between successes. On a site that looks quiet, more keys fail.
	if !*idle {
		t.Skip("needs -idle; package admission tests this outage in virtual time")
	}

	// Unlike t.Parallel, goroutines run all three together on two cores, and without other tests.
	var frameworks sync.WaitGroup
	for _, f := range []struct {
		name      string
		start     func(*testing.T) site
		perSecond time.Duration
	}{
		{"Django", startDjango, 5},
		{"Flask", startFlask, 10},
		{"WordPress", startWordPress, 3},
	} {
		frameworks.Go(func() {
			t.Run(f.name, func(t *testing.T) { wantOutageToCostFew(t, f.start(t), time.Second/f.perSecond) })
		})
	}
	frameworks.Wait()
}

// wantOutageToCostFew begins an operation at each interval, and stops the site's database for 15
// seconds. The proxy has its default settings.
func wantOutageToCostFew(t *testing.T, s site, interval time.Duration) {
	_, c := startProxy(t, harness.Config{UpstreamURL: s.url, Routes: "  - {name: payments, path: " + s.path + "}"}, s.path+s.query)
	// A key's hash decides whether it goes ahead during a streak, so random keys would vary the
	// losses.
	c.FixedKeys = true
	c.Send(t, 1) // returns once the application has been loaded

	// A ticker drops the ticks that a busy machine misses, so the test itself causes no burst.
	ticks := time.Tick(interval)
	sendFor := func(d time.Duration) {
		for end := time.Now().Add(d); time.Now().Before(end); <-ticks {
			c.Start(t, 1)
		}
	}
	sendFor(10 * time.Second) // shows the proxy the usual traffic
	s.stopDatabase()
	sendFor(15 * time.Second)
	s.startDatabase()
	sendFor(3 * time.Second)

	c.running.Wait()
	payments := s.payments()
	c.WantFailedAtMost(t, 25, func(item string) int { return strings.Count(payments, item) })
}

func startFlask(t *testing.T) site { return startShop(t).site() }

func startDjango(t *testing.T) site {
	t.Helper()
	if out, err := python("-c", "import django").CombinedOutput(); err != nil {
		testenv.Unavailable(t, "Django is missing; run make test SUITE=integration: %v\n%s", err, out)
	}
	return startShopFrom(t, "django_shop").site()
}

func (s *shop) site() site {
	return site{
		url: s.url, path: "/pay",
		stopDatabase: s.db.Stop, startDatabase: func() { s.db.Restart() },
		payments: func() string { return s.db.Text("SELECT coalesce(string_agg(item, ' '), '') FROM payments") },
	}
}
