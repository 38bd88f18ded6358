package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// sidecarRate is the number of requests per second that a busy instance receives.
const sidecarRate = 50

// postgresResults holds numbers of connections, summed over all instances.
type postgresResults struct {
	limit               float64 // available to users other than superusers
	idle                float64
	before, peak, after float64 // of the busy instances, around a stall
}

func (f *fleet) measurePostgres(ctx context.Context) error {
	server, err := f.startPostgres(ctx, &subject{name: "postgres-fleet"})
	if err != nil {
		return err
	}
	admin, err := pgx.Connect(ctx, postgresURL(server.Addr()))
	if err != nil {
		return err
	}
	defer admin.Close(ctx)
	_, err1 := admin.Exec(ctx, "CREATE USER sidecar; GRANT CREATE ON DATABASE postgres TO sidecar")
	err2 := admin.QueryRow(ctx, "SELECT current_setting('max_connections')::float8 - current_setting('superuser_reserved_connections')::float8").Scan(&f.postgres.limit)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}

	store := fmt.Sprintf(`type: postgres, key_prefix: "idem:", postgres: {url: "postgres://sidecar@%s/postgres?sslmode=disable"}`, server.Addr())
	sidecars, err := f.startSidecars(ctx, "postgres-fleet", f.onPostgres, store)
	if err != nil {
		return err
	}
	counts, err := watchConnections(ctx, admin, f.window)
	if err != nil {
		return err
	}
	f.postgres.idle = counts[len(counts)-1]

	kill(sidecars[f.loaded:])
	return f.underLoad(ctx, sidecars[:f.loaded], func() error { return f.measureStall(ctx, admin) })
}

// measureStall counts the connections before and after it locks the table of keys for one second.
func (f *fleet) measureStall(ctx context.Context, admin *pgx.Conn) error {
	before, err1 := watchConnections(ctx, admin, f.window/3)
	_, err2 := admin.Exec(ctx, "BEGIN; LOCK idemproxy.idempotency_keys; SELECT pg_sleep(1); COMMIT")
	after, err3 := watchConnections(ctx, admin, f.window)
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	f.postgres.before, f.postgres.peak, f.postgres.after = before[len(before)-1], slices.Max(after), after[len(after)-1]
	return nil
}

// watchConnections counts the instances' connections repeatedly for duration d, and at least once.
func watchConnections(ctx context.Context, admin *pgx.Conn, d time.Duration) (counts []float64, err error) {
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		var n float64
		err = admin.QueryRow(ctx, "SELECT count(*)::float8 FROM pg_stat_activity WHERE usename = 'sidecar'").Scan(&n)
		if counts = append(counts, n); err != nil || time.Since(began) >= d {
			return counts, err
		}
	}
}

// underLoad calls run while each instance receives about sidecarRate requests per second. It then
// checks that the upstream executed exactly the requests that received a new response.
func (f *fleet) underLoad(ctx context.Context, sidecars []*subject, run func() error) error {
	want, err := executions(ctx, f.upstream)
	if err != nil {
		return err
	}

	sending, stop := context.WithCancel(ctx)
	done := make(chan error)
	for _, s := range sidecars {
		go func() {
			done <- load{s, s.clients[:sidecarRate]}.each(func(c *client) error {
				defer c.close()
				err := c.connect(s.proxy.addr, time.Now().Add(5*time.Minute))
				for err == nil && pause(sending, rand.N(2*time.Second)) == nil {
					err = c.payUntilAccepted()
				}
				return err
			})
		}()
	}

	err = run()
	stop()
	for range sidecars {
		err = errors.Join(err, <-done)
	}
	if err != nil {
		return err
	}

	for _, s := range sidecars {
		want += s.payments()
	}
	got, err := executions(ctx, f.upstream)
	if err == nil && got != want {
		err = fmt.Errorf("the upstream executed %d requests, want %d", got, want)
	}
	return err
}
