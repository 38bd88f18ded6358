package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	goredis "github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

// An index that a scan has just rebuilt always agrees with another scan. To learn the index's age,
// the run adds a stamp to it: a member that the proxy ignores, and that disappears when the index
// is deleted.
const (
	keyPrefix   = "idem:"
	indexKey    = keyPrefix + ".unfinished"
	stampPrefix = ".chaos " // followed by the number of keys that the clients had used
)

const luaStamp = `
if redis.call('SISMEMBER', KEYS[1], '.complete') == 0 then return {err = 'ERR the index is incomplete'} end
return redis.call('SADD', KEYS[1], ARGV[1])`

// An indexCheck is the result of comparing Redis's index of unfinished keys with a full scan.
type indexCheck struct {
	complete   bool
	keys       int      // keys that the clients used
	maintained int      // those of them that are newer than the index
	unfinished int      // claims and unknown outcomes that the scan found
	hidden     []string // those of them that a complete index lacks
}

// conclusive reports whether the comparison covered enough of the run to count as a pass.
func (c *indexCheck) conclusive() bool { return c.complete && 2*c.maintained > c.keys }

func (c *indexCheck) String() string {
	switch {
	case len(c.hidden) > 0:
		return fmt.Sprintf("the index HIDES %d of %d unfinished keys, such as %s", len(c.hidden), c.unfinished, c.hidden[0])
	case !c.complete:
		return "the index is NOT VERIFIED: it is missing or incomplete"
	case !c.conclusive():
		return fmt.Sprintf("the index is NOT VERIFIED: it was rebuilt, and maintained for only the last %d of %d keys", c.maintained, c.keys)
	}
	return fmt.Sprintf("the index has all %d unfinished keys of a full scan, and was maintained for %d of %d keys", c.unfinished, c.maintained, c.keys)
}

// indexFailed reports whether the index hides a key, or was lost by a store that should keep its
// data.
func (v *result) indexFailed() bool {
	return v.index != nil && (len(v.index.hidden) > 0 || !v.index.conclusive() && !v.forgets)
}

// hasIndex reports whether the store is Redis, but not a Cluster.
func (s storage) hasIndex() bool {
	return s.section == onRedis && !s.multiServer() || s.hasSentinel()
}

// dialMaster connects directly to the current Redis master.
func (r *run) dialMaster() (*goredis.Client, error) {
	master := r.servers[0]
	if r.multiServer() {
		i := slices.IndexFunc(r.servers, (*server).isMaster)
		if i < 0 {
			return nil, errors.New("no server is a master")
		}
		master = r.servers[i]
	}
	// dial first, because go-redis would log its dial errors
	if err := testenv.Dial(master.addr); err != nil {
		return nil, err
	}
	return goredis.NewClient(&goredis.Options{Addr: master.addr, Protocol: 2, MaxRetries: -1}), nil
}

// stampIndex adds a stamp to the index. It fails unless the index is complete.
func (r *run) stampIndex(ctx context.Context, keys int) error {
	client, err := r.dialMaster()
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Eval(ctx, luaStamp, []string{indexKey}, stampPrefix+strconv.Itoa(keys)).Err()
}

// watchIndex stamps the index periodically until ctx is canceled.
func (r *run) watchIndex(ctx context.Context, c *clients) {
	for ; ctx.Err() == nil; wait(ctx, 2*time.Second) {
		_ = r.stampIndex(ctx, c.keyCount()) // fails during store faults
	}
}

// checkIndex compares the index with a full scan. It returns nil if the store has no index.
func (r *run) checkIndex(ctx context.Context, keys int) (c *indexCheck, err error) {
	if !r.hasIndex() {
		return c, nil
	}
	err = r.instances[0].AwaitWithin(time.Minute, func() error { // a late failover closes the connection
		client, err := r.dialMaster()
		if err != nil {
			return err
		}
		defer client.Close()
		c, err = compareIndex(ctx, client, keys)
		return err
	})
	return c, err
}

// compareIndex reads Redis directly, and shares no code with the proxy. It accepts surplus members,
// which a listing prunes.
func compareIndex(ctx context.Context, client *goredis.Client, keys int) (*indexCheck, error) {
	// an operation's ID has 43 characters
	all, err := client.Keys(ctx, keyPrefix+"[^.]"+strings.Repeat("?", 42)).Result()
	if err != nil {
		return nil, err
	}
	c := &indexCheck{keys: keys}
	for page := range slices.Chunk(all, 500) {
		if err := c.addPage(ctx, client, page); err != nil {
			return nil, err
		}
	}
	members, err := client.SMembers(ctx, indexKey).Result()
	c.complete = slices.Contains(members, ".complete")
	for _, member := range members {
		if text, ok := strings.CutPrefix(member, stampPrefix); ok {
			before, _ := strconv.Atoi(text)
			c.maintained = max(c.maintained, keys-before)
		}
	}
	return c, err
}

// addPage compares keys with the index in one transaction, because the instances may still be
// writing.
func (c *indexCheck) addPage(ctx context.Context, client *goredis.Client, keys []string) error {
	tx := client.TxPipeline()
	complete := tx.SIsMember(ctx, indexKey, ".complete")
	states, indexed := make([]*goredis.StringCmd, len(keys)), make([]*goredis.BoolCmd, len(keys))
	for i, key := range keys {
		states[i], indexed[i] = tx.GetRange(ctx, key, 0, 3), tx.SIsMember(ctx, indexKey, key)
	}
	if _, err := tx.Exec(ctx); err != nil {
		return err
	}
	for i, key := range keys {
		if state := states[i].Val(); state != "id2c" && state != "id2u" {
			continue
		}
		c.unfinished++
		if complete.Val() && !indexed[i].Val() {
			c.hidden = append(c.hidden, key)
		}
	}
	return nil
}
