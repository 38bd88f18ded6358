package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"github.com/jackc/pgx/v5"

	"idemproxy/test/testenv"
)

// storageSample is the number of keys from which the storage per key is computed.
const storageSample = 50_000

// A gauge measures the size of a subject's store.
type gauge struct {
	title string // what is measured
	read  func(ctx context.Context, s *subject) (bytes float64, err error)
}

// measureStorage computes the subject's storage per key. It needs a store in which nothing expires,
// so unless the subject is preloaded anyway, it runs a temporary copy with a long TTL.
func (b *bench) measureStorage(ctx context.Context, s *subject) error {
	if s.preload > 0 {
		return b.measureGrowth(ctx, s)
	}
	sample := &subject{
		name: s.name + "-storage", path: s.path, store: s.store, setup: s.setup, program: s.program, size: s.size,
		preload: min(b.records, storageSample),
	}
	defer b.stopFrom(len(b.processes))
	if err := b.start(ctx, sample); err != nil {
		return err
	}
	err := b.measureGrowth(ctx, sample)
	s.keys, s.bytesPerKey = sample.keys, sample.bytesPerKey
	return err
}

// measureGrowth preloads the subject's store and computes its growth per key.
func (b *bench) measureGrowth(ctx context.Context, s *subject) error {
	before, err := s.size.read(ctx, s)
	if err != nil {
		return fmt.Errorf("%s: read the store's size: %w", s.name, err)
	}
	existing := s.payments()
	if err := b.fill(ctx, s, existing+s.preload); err != nil {
		return err
	}
	after, err := s.size.read(ctx, s)
	if err != nil {
		return fmt.Errorf("%s: read the store's size: %w", s.name, err)
	}
	s.keys = s.payments() - existing
	s.bytesPerKey = (after - before) / float64(s.keys)
	return nil
}

func residentSize(_ context.Context, s *subject) (float64, error) {
	mib, err := s.proxy.memory("VmHWM")
	return mib * (1 << 20), err
}

func fileSize(_ context.Context, s *subject) (float64, error) {
	info, err := os.Stat(filepath.Join(s.proxy.Cmd.Dir, "idemproxy.db"))
	if err != nil {
		return 0, err
	}
	return float64(info.Size()), nil
}

func redisSize(ctx context.Context, s *subject) (float64, error) {
	info, err := redisDo(ctx, s.server().addr, "INFO memory")
	if err != nil {
		return 0, err
	}
	found := regexp.MustCompile(`used_memory:(\d+)`).FindStringSubmatch(info)
	if found == nil {
		return 0, fmt.Errorf("no used_memory in %q", info)
	}
	return strconv.ParseFloat(found[1], 64)
}

func postgresSize(_ context.Context, s *subject) (bytes float64, err error) {
	err = testenv.WithConn(postgresURL(s.server().addr), func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, "SELECT pg_total_relation_size('idemproxy.idempotency_keys')::float8").Scan(&bytes)
	})
	return bytes, err
}

func postgresURL(addr string) string {
	return "postgres://postgres@" + addr + "/postgres?sslmode=disable"
}
