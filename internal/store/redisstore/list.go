package redisstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// List implements dedup.Store. It asks by SCAN, one master after the other, and then for what
// it found in one round trip. A cursor is the address of a master, and SCAN's own.
func (s *Store) List(ctx context.Context, only driver.State, cursor string, limit int) ([]driver.Entry, string, error) {
	if err := driver.CheckOpen(ctx, false); err != nil {
		return nil, "", fmt.Errorf("list entries: %w", err)
	}
	address, position, _ := strings.Cut(cursor, " ")
	at, err := strconv.ParseUint(position, 10, 64)
	if cursor != "" && err != nil {
		return nil, "", fmt.Errorf("list entries: %w", driver.NotApplied(driver.ErrCursor))
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	page, next, err := s.scan(ctx, address, at, limit)
	if err != nil {
		return nil, "", fmt.Errorf("list entries: %w", storeError(err, false))
	}
	return slices.DeleteFunc(page, func(e driver.Entry) bool {
		return e.State == driver.Free || only != driver.Free && e.State != only
	}), next, nil
}

// scan returns the entries of one SCAN.
func (s *Store) scan(ctx context.Context, address string, at uint64, limit int) (page []driver.Entry, next string, err error) {
	masters, err := s.masters(ctx)
	if err != nil {
		return nil, "", err
	}
	addresses := slices.Sorted(maps.Keys(masters))
	n, found := slices.BinarySearch(addresses, address)
	if !found {
		at = 0 // of the first there is, or of the next one where this one is no master any more
	}
	if n == len(addresses) {
		return nil, "", nil
	}
	master := masters[addresses[n]]
	keys, at, err := master.Scan(ctx, at, globEscape(s.keyPrefix)+"*", int64(limit)).Result()
	if err != nil {
		return nil, "", err
	}
	switch {
	case at != 0:
		next = fmt.Sprintf("%s %d", addresses[n], at)
	case n+1 < len(addresses):
		next = addresses[n+1] + " 0"
	}
	page, err = s.getAll(ctx, master, keys)
	return page, next, err
}

// getAll gets the entries of operations among some keys. It asks one by one for those that a
// pipeline does not get: slots may be moving, or the server not know the script yet.
func (s *Store) getAll(ctx context.Context, master *redis.Client, keys []string) ([]driver.Entry, error) {
	const size = headerLength + driver.MaxListedData
	keys = slices.DeleteFunc(keys, func(key string) bool { return !isListed(driver.ID(key[len(s.keyPrefix):])) })
	if len(keys) == 0 {
		return nil, nil
	}
	pipe := master.Pipeline()
	replies := make([]*redis.Cmd, len(keys))
	for i, key := range keys {
		replies[i] = pipe.EvalSha(ctx, s.get.sha, []string{key}, size)
	}
	_, _ = pipe.Exec(ctx) // a command that failed has no reply, and not always an error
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

// isListed leaves out what other programs have under a longer prefix, too.
func isListed(id driver.ID) bool { return len(id) == 43 && driver.IsListed(id) }

// globEscape makes a prefix match nothing but itself in a pattern of SCAN.
func globEscape(prefix string) string {
	var b strings.Builder
	for i := range len(prefix) {
		if strings.IndexByte(`*?[]\^-`, prefix[i]) >= 0 {
			b.WriteByte('\\')
		}
		b.WriteByte(prefix[i])
	}
	return b.String()
}
