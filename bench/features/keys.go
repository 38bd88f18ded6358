package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// keyFeatures returns the commands that an operator runs on many keys.
func keyFeatures() []feature {
	const (
		list     = "`keys list --failed`, 10 failures, "
		creation = "the requests that created the keys"
	)
	features := []feature{
		{"failed-postgres", list + "PostgreSQL", 20_000, "keys", "the failures alone", failedAgainstFailuresAlone},
		{"failed-redis", list + "Redis", 20_000, "keys", "a bare `SCAN`", failedAgainstBareScan},
		{"failed-file", list + "file store", 20_000, "keys", "a listing that reads every key", failedAgainstFullScan},
		{"failed-download", list + "bytes from Redis", 400, "responses of 90 kB", "as many small responses", failedDownload},
	}
	for _, s := range []struct {
		name, title string
		start       startKeyStore
	}{{"postgres", "PostgreSQL", postgresKeys}, {"redis", "Redis", redisKeys}, {"file", "file store", fileKeys}} {
		features = append(features,
			feature{"purge-" + s.name, "`keys purge`, " + s.title, 2000, "keys", creation, purgeKeys(s.start)},
			feature{"import-" + s.name, "`keys resolve --from-file`, " + s.title, 500, "rows", creation, importKeys(s.start)})
	}
	return features
}

// listedFailures is the number of failures among the keys of a listing.
const listedFailures = 10

// withFailures starts a store that holds the failures, and the given number of successes.
func withFailures(l *lab, start startKeyStore, successes int, response string) (*keyStore, error) {
	s, err := start(l, response)
	if err != nil {
		return nil, err
	}
	if err := s.addSuccesses(successes); err != nil {
		return nil, err
	}
	if err := s.pay(listedFailures, declined); err != nil {
		return nil, err
	}
	if s.redis != nil || s.postgresURL != "" {
		s.stop() // the command reads the store itself, and the proxy's own scans must not count
	}
	return s, nil
}

// list runs `keys list`, and checks the number of keys.
func (s *keyStore) list(want int, flags ...string) error {
	out, err := s.keys(append([]string{"list", "--json"}, flags...)...)
	if got := strings.Count(out, "\n"); err == nil && got != want {
		return fmt.Errorf("keys list %v: got %d keys, want %d", flags, got, want)
	}
	return err
}

func (s *keyStore) listFailed() error { return s.list(listedFailures, "--failed") }

func failedAgainstFailuresAlone(l *lab, size int) (result, error) {
	full, err := withFailures(l, postgresKeys, size, smallResponse)
	if err != nil {
		return result{}, err
	}
	empty, err := withFailures(l, postgresKeys, 0, smallResponse)
	if err != nil {
		return result{}, err
	}
	return l.compare(1, full.listFailed, empty.listFailed)
}

// failedAgainstBareScan compares the listing with fetching only the names of all keys.
func failedAgainstBareScan(l *lab, size int) (result, error) {
	s, err := withFailures(l, redisKeys, size, smallResponse)
	if err != nil {
		return result{}, err
	}
	scan := func() error {
		const pageSize = 500 // as in `keys list`
		keys := s.redis.Scan(l.ctx, 0, "idem:*", pageSize).Iterator()
		found := 0
		for range keys.Vals(l.ctx) {
			found++
		}
		if keys.Err() == nil && found < size {
			return fmt.Errorf("SCAN found %d keys, want at least %d", found, size)
		}
		return keys.Err()
	}
	return l.compare(1, s.listFailed, func() error { return l.counted(scan) })
}

func failedAgainstFullScan(l *lab, size int) (result, error) {
	s, err := withFailures(l, fileKeys, size, smallResponse)
	if err != nil {
		return result{}, err
	}
	return l.compare(1, s.listFailed, func() error { return s.list(0, "--older-than", "1000h") })
}

func failedDownload(l *lab, size int) (result, error) {
	large := make([]byte, 90_000)
	rand.Read(large) // incompressible; never returns an error

	var sent []float64
	for _, response := range []string{string(large), smallResponse} {
		s, err := withFailures(l, redisKeys, size, response)
		if err != nil {
			return result{}, err
		}
		before, err := s.bytesSent(l.ctx)
		if err != nil {
			return result{}, err
		}
		if err := s.listFailed(); err != nil {
			return result{}, err
		}
		after, err := s.bytesSent(l.ctx)
		if err != nil {
			return result{}, err
		}
		sent = append(sent, after-before)
	}
	return bytesResult(sent[0], sent[1]), nil
}

// bytesSent returns the number of bytes that Redis has sent to its clients.
func (s *keyStore) bytesSent(ctx context.Context) (float64, error) {
	info := s.redis.InfoMap(ctx, "stats")
	if err := info.Err(); err != nil {
		return 0, err
	}
	return strconv.ParseFloat(info.Item("Stats", "total_net_output_bytes"), 64)
}

// withDeclined starts a store that holds n recorded errors, and returns what their requests cost.
func withDeclined(l *lab, start startKeyStore, n int) (*keyStore, time.Duration, error) {
	s, err := start(l, smallResponse)
	if err != nil {
		return nil, 0, err
	}
	cost, err := l.cpu(1, func() error { return s.pay(n, declined) })
	return s, cost, err
}

// measureRemoval measures a `keys` command that must remove all keys.
func (s *keyStore) measureRemoval(baseline time.Duration, args ...string) (result, error) {
	cost, err := s.lab.cpu(1, func() error {
		_, err := s.keys(args...)
		return err
	})
	if err != nil {
		return result{}, err
	}
	return cpuResult(cost, baseline), s.list(0)
}

func purgeKeys(start startKeyStore) func(*lab, int) (result, error) {
	return func(l *lab, size int) (result, error) {
		s, creation, err := withDeclined(l, start, size)
		if err != nil {
			return result{}, err
		}
		return s.measureRemoval(creation, "purge", "--route", "payments", "--yes")
	}
}

func importKeys(start startKeyStore) func(*lab, int) (result, error) {
	return func(l *lab, size int) (result, error) {
		s, creation, err := withDeclined(l, start, size)
		if err != nil {
			return result{}, err
		}
		export, err := s.keys("list", "--failed", "--csv")
		if err != nil {
			return result{}, err
		}
		file := filepath.Join(l.dir, "failed.csv")
		filledIn := strings.ReplaceAll(export, ",,,,\n", ",not-executed,,,\n")
		if err := os.WriteFile(file, []byte(filledIn), 0o600); err != nil {
			return result{}, err
		}
		return s.measureRemoval(creation, "resolve", "--from-file", file)
	}
}
