package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

// The numbers of keys from which the storage per key is computed.
const (
	// fills three quarters of Redis's hash tables, which is their average load
	serverSample = 12_500
	fileSample   = 50_000 // the file grows in large steps
)

// A gauge measures the size of a subject's store.
type gauge struct {
	title string // what is measured
	read  func(ctx context.Context, s *subject) (bytes float64, err error)
}

// A footprint is the storage that one kind of response needs in one store.
type footprint struct {
	bytesPerKey float64
	keys        int // number of keys measured
	body        int // length of the response body
}

// measureStorage measures the footprint of every response in a shared store, or of the Express
// response in a local store. A subject that needs preloading keeps the records.
func (b *bench) measureStorage(ctx context.Context, s *subject) (err error) {
	s.footprints = map[*response]footprint{}
	switch {
	case s.preload > 0:
		s.footprints[express], err = b.measureGrowth(ctx, s, express)
	case s.setup == nil:
		s.footprints[express], err = b.measureCopy(ctx, s, express, fileSample)
	default:
		for _, r := range responses {
			if s.footprints[r], err = b.measureCopy(ctx, s, r, serverSample); err != nil {
				break
			}
		}
	}
	return err
}

// measureCopy measures a footprint in a temporary copy of s, whose store is empty and has a long
// TTL.
func (b *bench) measureCopy(ctx context.Context, s *subject, r *response, keys int) (footprint, error) {
	sample := &subject{
		name: s.name + "-size-" + r.query, path: s.path, store: s.store, setup: s.setup, program: s.program, size: s.size,
		preload: min(b.records, keys),
	}
	if r == webhook {
		sample.file = "status.yaml"
	}
	defer b.stopFrom(len(b.processes))
	if err := b.start(ctx, sample); err != nil {
		return footprint{}, err
	}
	return b.measureGrowth(ctx, sample, r)
}

// measureGrowth preloads the subject's store with responses of kind r and computes its growth per
// key.
func (b *bench) measureGrowth(ctx context.Context, s *subject, r *response) (footprint, error) {
	before, err := s.size.read(ctx, s)
	if err != nil {
		return footprint{}, fmt.Errorf("%s: read the store's size: %w", s.name, err)
	}
	filler := &subject{name: s.name, proxy: s.proxy, clients: r.clients()}
	if err := b.fill(ctx, filler, s.preload); err != nil {
		return footprint{}, err
	}
	after, err := s.size.read(ctx, s)
	if err != nil {
		return footprint{}, fmt.Errorf("%s: read the store's size: %w", s.name, err)
	}
	keys := filler.payments()
	return footprint{(after - before) / float64(keys), keys, len(filler.clients[0].recorded)}, nil
}

func residentSize(_ context.Context, s *subject) (float64, error) {
	mib, err := s.proxy.Memory("VmHWM")
	return mib * (1 << 20), err
}

func fileSize(_ context.Context, s *subject) (float64, error) {
	info, err := os.Stat(filepath.Join(s.proxy.Cmd.Dir, "idemproxy.db"))
	if err != nil {
		return 0, err
	}
	return float64(info.Size()), nil
}

// redisSize leaves out the buffers for clients and the append-only file, which don't grow with the
// keys.
func redisSize(ctx context.Context, s *subject) (float64, error) {
	client := redis.NewClient(&redis.Options{Addr: s.server().addr, Protocol: 2, MaxRetries: -1})
	defer client.Close()
	// Redis reports the size of client buffers with a delay, so free them instead. The transaction
	// keeps the proxy from reconnecting before the measurement.
	tx := client.TxPipeline()
	tx.ClientKillByFilter(ctx, "TYPE", "normal")
	// frees the latency histogram of 24 KiB that the first use of each command allocates
	tx.ConfigResetStat(ctx)
	reply := tx.Info(ctx, "memory")
	if _, err := tx.Exec(ctx); err != nil {
		return 0, err
	}
	info := reply.Val()
	var used, aofBuffer float64
	for name, value := range map[string]*float64{"used_memory": &used, "mem_aof_buffer": &aofBuffer} {
		_, rest, _ := strings.Cut(info, "\n"+name+":")
		if _, err := fmt.Sscan(rest, value); err != nil {
			return 0, fmt.Errorf("no %s in %q", name, info)
		}
	}
	return used - aofBuffer, nil
}

func postgresSize(_ context.Context, s *subject) (bytes float64, err error) {
	err = testenv.WithConn(postgresURL(s.server().addr), func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, "VACUUM idemproxy.idempotency_keys"); err != nil {
			return err
		}
		return conn.QueryRow(ctx, "SELECT pg_total_relation_size('idemproxy.idempotency_keys')::float8").Scan(&bytes)
	})
	return bytes, err
}

func postgresURL(addr string) string {
	return "postgres://postgres@" + addr + "/postgres?sslmode=disable"
}
