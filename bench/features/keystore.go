package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"
	"golang.org/x/sync/errgroup"

	"idemproxy/internal/config"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
	"idemproxy/test/support/testenv"
)

// A keyStore is an instance with its own store, which the benchmark fills with keys.
type keyStore struct {
	*instance
	redis       *redis.Client // nil for other stores
	postgresURL string        // empty for other stores
}

// A startKeyStore starts an empty keyStore whose upstream responds with the given body.
type startKeyStore func(l *lab, response string) (*keyStore, error)

const smallResponse = `{"id":"pay_1"}`

// The statuses that a payment can ask the upstream for.
const (
	paid     = http.StatusCreated
	declined = http.StatusPaymentRequired
)

func serveKeys(l *lab, settings, response string) (*keyStore, error) {
	upstream := l.upstream(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.URL.Query().Get("status") == strconv.Itoa(declined) {
			http.Error(w, "declined", declined)
			return
		}
		w.WriteHeader(paid)
		_, _ = io.WriteString(w, response)
	})
	in, err := l.serve(upstream, settings, "[{name: payments, path: /pay, reference: {json: /order}}]")
	return &keyStore{instance: in}, err
}

func fileKeys(l *lab, response string) (*keyStore, error) {
	return serveKeys(l, fmt.Sprintf("type: file, file: {path: %q, max_size: 16GiB}", filepath.Join(l.dir, "keys.db")), response)
}

func redisKeys(l *lab, response string) (*keyStore, error) {
	server, settings, err := l.redis()
	if err != nil {
		return nil, err
	}
	s, err := serveKeys(l, settings, response)
	s.redis = redis.NewClient(&redis.Options{Addr: server.Addr()})
	l.cleanups = append(l.cleanups, func() { _ = s.redis.Close() })
	return s, err
}

func postgresKeys(l *lab, response string) (*keyStore, error) {
	server, err := testenv.LaunchPostgres()
	if err != nil {
		return nil, err
	}
	l.cleanups = append(l.cleanups, server.Close)
	l.clocks = append(l.clocks, server.CPUTime)
	s, err := serveKeys(l, fmt.Sprintf("type: postgres, key_prefix: 'idem:', postgres: {url: %q}", server.URL()), response)
	s.postgresURL = server.URL()
	return s, err
}

// keys runs a subcommand of `idemproxy keys`.
func (s *keyStore) keys(args ...string) (string, error) {
	return s.lab.command(slices.Concat([]string{"keys"}, args, []string{"-c", s.config})...)
}

// pay sends n payments with new keys from 16 clients. The upstream responds with the given status.
func (s *keyStore) pay(n, status int) error {
	return inParallel(s.lab.ctx, 16, n, func(i int) error {
		_, _, err := s.send(status, "POST", fmt.Sprint(s.url, "/pay?status=", status), fmt.Sprintf(`{"order":"order-%d"}`, i),
			"Idempotency-Key", rand.Text(), "Content-Type", "application/json")
		return err
	})
}

// addSuccesses fills the empty store with n successes. Millions of requests would take too long, so
// it sends one, and copies the entry that the proxy has stored for it.
func (s *keyStore) addSuccesses(n int) error {
	if n == 0 {
		return nil
	}
	if err := s.pay(1, paid); err != nil {
		return err
	}
	s.stop()
	if err := s.copyOnlyEntry(n - 1); err != nil {
		return err
	}

	if s.postgresURL != "" { // otherwise, this work would be done during the measurement
		if err := testenv.WithConn(s.postgresURL, func(_ context.Context, conn *pgx.Conn) error {
			_, vacuumErr := conn.Exec(s.lab.ctx, "VACUUM ANALYZE")
			_, checkpointErr := conn.Exec(s.lab.ctx, "CHECKPOINT")
			return errors.Join(vacuumErr, checkpointErr)
		}); err != nil {
			return err
		}
	}
	return s.start()
}

// copyOnlyEntry adds n copies of the store's only entry. They are marked as successes only if the
// measured program has marked the original.
func (s *keyStore) copyOnlyEntry(n int) error {
	ctx := s.lab.ctx
	cfg, err := config.Load(config.Sources{File: s.config})
	if err != nil {
		return err
	}
	keys, err := store.Open(cfg.Store.WithoutMaintenance(), nil)
	if err != nil {
		return err
	}
	defer keys.Close()

	all, _, err := keys.List(ctx, driver.AllEntries, "", 1000)
	if err != nil {
		return err
	}
	if len(all) != 1 {
		return fmt.Errorf("the store has %d keys, want 1", len(all))
	}
	original, err := keys.Get(ctx, all[0].ID)
	if err != nil {
		return err
	}
	unmarked, _, err := keys.List(ctx, driver.MayHaveFailed, "", 1000)
	if err != nil {
		return err
	}

	original.TTL = 24 * time.Hour
	if len(unmarked) == 0 {
		original.Mark = driver.Success
	}
	return inParallel(ctx, 512, n, func(i int) error {
		sum := sha256.Sum256(fmt.Append(nil, i))
		_, _, err := keys.Swap(ctx, driver.ID(base64.RawURLEncoding.EncodeToString(sum[:])), driver.Version{}, original)
		return err
	})
}

// inParallel calls do with each number below n, from the given number of goroutines.
func inParallel(ctx context.Context, workers, n int, do func(i int) error) error {
	var next atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for range workers {
		group.Go(func() error {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				if err := errors.Join(ctx.Err(), do(i)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}
