package redisstore_test

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/internal/store/storetest"
	"idemproxy/test/testenv"
)

const (
	prefix = "idem:"
	// patient is a timeout that a busy machine does not reach.
	patient = 30 * time.Second
)

func open(t *testing.T, c redisstore.Config, keyPrefix string, timeout time.Duration) *redisstore.Store {
	t.Helper()
	s, err := redisstore.Open(c, keyPrefix, timeout)
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// at is the configuration for one server.
func at(addr string) redisstore.Config {
	return redisstore.Config{URL: setting.Secret("redis://" + addr)}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newID() driver.ID { return driver.ID(driver.NewToken() + driver.NewToken()[1:]) }

func claim() driver.Entry {
	return driver.Entry{State: driver.Claimed, Token: driver.NewToken(), Lease: time.Hour, TTL: time.Hour, Data: []byte("claim")}
}

func record(data string) driver.Entry {
	return driver.Entry{State: driver.Recorded, TTL: time.Hour, Data: []byte(data)}
}

// try claims a free ID.
func try(ctx context.Context, s driver.Store) error {
	_, _, err := s.Swap(ctx, newID(), driver.Version{}, claim())
	return err
}

func swap(t *testing.T, s driver.Store, id driver.ID, seen driver.Version, next driver.Entry) {
	t.Helper()
	if found, swapped, err := s.Swap(t.Context(), id, seen, next); err != nil || !swapped {
		t.Fatalf("Swap of state %d for state %d: %v, error %v, found %+v", seen.State, next.State, swapped, err, found)
	}
}

// replays expects a claim to find a record.
func replays(t *testing.T, s driver.Store, id driver.ID, data string) {
	t.Helper()
	found, swapped, err := s.Swap(t.Context(), id, driver.Version{}, claim())
	if err != nil || swapped || found.State != driver.Recorded || string(found.Data) != data {
		t.Fatalf("a claim of what is recorded: %v, error %v, found %+v", swapped, err, found)
	}
}

func wantNotApplied(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, driver.ErrNotApplied) {
		t.Fatalf("error %v, want %v", err, driver.ErrNotApplied)
	}
}

// wantOpen expects an error that leaves open whether something was changed.
func wantOpen(t *testing.T, err error) {
	t.Helper()
	if err == nil || errors.Is(err, driver.ErrNotApplied) {
		t.Fatalf("error %v, want one that leaves open whether it was applied", err)
	}
}

// await waits until something is so.
func await(t *testing.T, what string, is func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !is(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still not: %s", what)
		}
	}
}

// suite runs the suite under prefixes of its own. The client is for planting.
func suite(t *testing.T, c redisstore.Config, client redis.UniversalClient) {
	storetest.Run(t, func(t *testing.T) storetest.Harness {
		prefix := prefix + string(driver.NewToken()) + ":"
		return storetest.Harness{
			Store: open(t, c, prefix, patient),
			Peer:  open(t, c, prefix, patient),
			Plant: func(t *testing.T, id driver.ID, raw []byte) {
				t.Helper()
				must(t, client.Set(t.Context(), prefix+string(id), raw, time.Hour).Err())
			},
		}
	})
}

func TestStore(t *testing.T) {
	server := testenv.StartRedis(t)
	suite(t, at(server.Addr()), server.Client())
}

// TestStoreElsewhere runs the suite against a server of your choice, such as a Valkey.
func TestStoreElsewhere(t *testing.T) {
	url := os.Getenv("TEST_REDIS")
	if url == "" {
		t.Skip("TEST_REDIS names no server")
	}
	opts, err := redis.ParseURL(url)
	must(t, err)
	client := redis.NewClient(opts)
	t.Cleanup(func() { _ = client.Close() })
	suite(t, redisstore.Config{URL: setting.Secret(url)}, client)
}
