package redisstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// List implements driver.Store. It runs SCAN on one master at a time and fetches each page's
// entries in one pipeline. The cursor is a master's address and its SCAN cursor.
func (s *Store) List(ctx context.Context, filter driver.State, cursor string, limit int) ([]driver.Entry, string, error) {
	if err := driver.CheckOpen(ctx, false); err != nil {
		return nil, "", err
	}
	address, position, _ := strings.Cut(cursor, " ")
	at, err := strconv.ParseUint(position, 10, 64)
	if cursor != "" && err != nil {
		return nil, "", driver.NotApplied(driver.ErrInvalidCursor)
	}
	ctx, cancel := s.timeout.Apply(ctx)
	defer cancel()
	page, next, err := s.scan(ctx, filter, address, at, limit)
	if err != nil {
		return nil, "", storeError(err, false)
	}
	return slices.DeleteFunc(page, func(e driver.Entry) bool {
		matches := filter == driver.Free || e.State == filter
		return e.State == driver.Free || !matches
	}), next, nil
}

// scan runs one SCAN on the master with the given address, starting from the given SCAN cursor. It
// returns the entries for the keys found and the List cursor for the next page.
func (s *Store) scan(ctx context.Context, filter driver.State, address string, at uint64, limit int) (page []driver.Entry, next string, err error) {
	masters, err := s.masters(ctx)
	if err != nil {
		return nil, "", err
	}
	addresses := slices.Sorted(maps.Keys(masters))
	n, found := slices.BinarySearch(addresses, address)
	if !found {
		at = 0 // this is the first page, or the cursor's server is no longer a master
	}
	if n == len(addresses) {
		return nil, "", nil
	}
	master := masters[addresses[n]]
	keys, at, err := master.Scan(ctx, at, globSpecial.ReplaceAllString(s.keyPrefix, `\$0`)+"*", int64(limit)).Result()
	if err != nil {
		return nil, "", err
	}
	switch {
	case at != 0:
		next = fmt.Sprintf("%s %d", addresses[n], at)
	case n+1 < len(addresses):
		next = addresses[n+1] + " 0"
	}
	page, err = s.getAll(ctx, master, keys, filter == driver.Claimed || filter == driver.Unknown)
	return page, next, err
}

// getAll fetches the entries for the given Redis keys, skipping keys that do not hold an operation.
// If a pipelined read fails, getAll retries it individually, because the key's slot may be
// migrating or the script may not be cached yet. With skipRecorded, the server does not send the
// recorded responses, which make up most of the data.
func (s *Store) getAll(ctx context.Context, master *redis.Client, keys []string, skipRecorded bool) ([]driver.Entry, error) {
	const size = headerLength + driver.MaxListedData
	keys = slices.DeleteFunc(keys, func(key string) bool { return !isListed(driver.ID(key[len(s.keyPrefix):])) })
	if len(keys) == 0 {
		return nil, nil
	}
	pipe := master.Pipeline()
	replies := make([]*redis.Cmd, len(keys))
	for i, key := range keys {
		replies[i] = pipe.EvalSha(ctx, s.get.sha, []string{key}, size, skipRecorded)
	}
	// Ignore the pipeline's error. A failed read has a nil reply, and the loop below retries it.
	_, _ = pipe.Exec(ctx)
	page := make([]driver.Entry, 0, len(keys))
	for i, key := range keys {
		id := driver.ID(key[len(s.keyPrefix):])
		e, err := decode(id, replies[i].Val())
		if replies[i].Val() == nil {
			e, err = s.getUpTo(ctx, id, size)
		}
		if err != nil && !errors.Is(err, driver.ErrUnreadable) {
			return nil, err
		}
		page = append(page, e)
	}
	return page, nil
}

// isListed reports whether id is an operation's ID. The length check excludes keys that belong to
// another application whose prefix begins with this store's prefix.
func isListed(id driver.ID) bool { return len(id) == 43 && driver.IsListed(id) }

// globSpecial matches the characters that must be escaped to match literally in a SCAN pattern.
var globSpecial = regexp.MustCompile(`[*?\[\]\\^-]`)
