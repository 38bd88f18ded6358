package dedup

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"
)

// liveKeysPrefix begins the ID of the entry that counts the live keys of a scope.
const liveKeysPrefix = ".live."

// liveKeys is the Data of such an entry: how many keys expire by when, the first first. It has
// at most maxGroups groups, since neighbours are joined into the later one.
type liveKeys []keyGroup

type keyGroup struct {
	Until int64 `json:"until"` // ms since 1970, by the clock of the replica that wrote it
	Keys  int   `json:"keys"`
}

const maxGroups = 64

// clean removes what has expired, and what lies further ahead than the whole entry lives: the
// clock of the replica that wrote it was wrong, and nobody may be locked out by that.
func (k liveKeys) clean(now time.Time, ttl time.Duration) liveKeys {
	last := now.Add(ttl + time.Minute).UnixMilli()
	return slices.DeleteFunc(k, func(g keyGroup) bool { return g.Until <= now.UnixMilli() || g.Until > last || g.Keys <= 0 })
}

func (k liveKeys) count() int {
	n := 0
	for _, g := range k {
		n += g.Keys
	}
	return n
}

func (k liveKeys) add(until int64) liveKeys {
	at, found := slices.BinarySearchFunc(k, until, func(g keyGroup, until int64) int { return int(g.Until - until) })
	if found {
		k[at].Keys++
		return k
	}
	k = slices.Insert(k, at, keyGroup{until, 1})
	if len(k) <= maxGroups {
		return k
	}
	closest := 0
	for i := range len(k) - 1 {
		if k[i+1].Until-k[i].Until < k[closest+1].Until-k[closest].Until {
			closest = i
		}
	}
	k[closest+1].Keys += k[closest].Keys
	return slices.Delete(k, closest, closest+1)
}

// remove takes out a key that was added with this instant.
func (k liveKeys) remove(until int64) liveKeys {
	at := slices.IndexFunc(k, func(g keyGroup) bool { return g.Until >= until })
	if at >= 0 {
		if k[at].Keys--; k[at].Keys == 0 {
			return slices.Delete(k, at, at+1)
		}
	}
	return k
}

// A keyChange adds a key to its scope, or removes it.
type keyChange struct {
	until  int64
	ttl    time.Duration // of a key to add; 0 removes it
	limit  int
	wait   time.Duration // set if there are as many as may be: until the first of them expires
	err    error
	closed chan struct{} // closed when wait and err are set
}

// keyChanges are, by their scope, the changes that wait for the write under way there.
type keyChanges struct {
	mu      sync.Mutex
	byScope map[ID][]*keyChange
}

// changeLiveKeys makes a change and waits for it. This process has one write of a scope under
// way; what comes meanwhile shares the next.
func (l *Ledger) changeLiveKeys(ctx context.Context, scope ID, c *keyChange) error {
	c.closed = make(chan struct{})
	l.keyChanges.mu.Lock()
	if l.keyChanges.byScope == nil {
		l.keyChanges.byScope = map[ID][]*keyChange{}
	}
	waiting, underWay := l.keyChanges.byScope[scope]
	l.keyChanges.byScope[scope] = append(waiting, c)
	l.keyChanges.mu.Unlock()
	if !underWay {
		go l.writeLiveKeys(scope)
	}
	select {
	case <-c.closed:
		return c.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// writeLiveKeys writes the changes of a scope until there are no more.
func (l *Ledger) writeLiveKeys(scope ID) {
	for {
		l.keyChanges.mu.Lock()
		changes := l.keyChanges.byScope[scope]
		if len(changes) == 0 {
			delete(l.keyChanges.byScope, scope)
			l.keyChanges.mu.Unlock()
			return
		}
		l.keyChanges.byScope[scope] = nil
		l.keyChanges.mu.Unlock()

		ttl := time.Duration(0)
		for _, c := range changes {
			ttl = max(ttl, c.ttl)
		}
		err := update(context.Background(), l.store, scope, max(ttl, time.Millisecond), func(old Entry) ([]byte, error) {
			var keys liveKeys
			_ = json.Unmarshal(old.Data, &keys) // what can't be read counts as nothing
			keys = keys.clean(time.Now(), old.TTL)
			for _, c := range changes {
				keys = c.apply(keys)
			}
			return json.Marshal(keys)
		})
		for _, c := range changes {
			c.err = err
			close(c.closed)
		}
	}
}

func (c *keyChange) apply(keys liveKeys) liveKeys {
	c.wait = 0
	switch {
	case c.ttl == 0:
		return keys.remove(c.until)
	case keys.count() >= c.limit:
		if len(keys) > 0 {
			c.wait = time.Until(time.UnixMilli(keys[0].Until))
		}
		c.wait = max(c.wait, time.Millisecond)
		return keys
	default:
		return keys.add(c.until)
	}
}

// countKey counts a new claim among the live keys of its scope, if the rule bounds those. It
// returns the decision if there are too many. The claim comes first: for a key that lives
// already there is nothing to count, and a replay costs one round trip.
func (l *Ledger) countKey(ctx context.Context, c *Claim) *Decision {
	if c.rule.MaxLiveKeysPerScope == 0 || c.takenOver {
		return nil
	}
	change := &keyChange{until: time.Now().Add(c.op.TTL).UnixMilli(), ttl: c.op.TTL, limit: c.rule.MaxLiveKeysPerScope}
	err := l.changeLiveKeys(ctx, c.op.liveKeys, change)
	if errors.Is(err, errInDoubt) { // the key may count already, so its request goes on
		err = nil
	}
	switch {
	case err != nil && c.rule.OnStoreFailure == StorePassThrough:
		return nil // uncounted, and guarded
	case err != nil:
		c.inDoubt = true // it is there
		d := unavailable(err)
		return &d
	case change.wait == 0:
		c.counted = change.until
		return nil
	}
	r := reject(ReasonTooManyKeys, "As many idempotency keys as there may be at a time (%d) are in use; nothing was sent on. Retry with the same key when one of them has expired.", c.rule.MaxLiveKeysPerScope)
	// The first of them may be released sooner than it expires, and SDKs obey nothing longer
	// than a minute.
	r.RetryAfter = min(max(change.wait, time.Second), time.Minute)
	c.inDoubt = c.Release(ctx) != nil
	return &Decision{Rejection: r}
}

// uncountKey takes a released key out again. If that fails, it counts until it would have
// expired.
func (l *Ledger) uncountKey(ctx context.Context, c *Claim) {
	if c.counted != 0 {
		_ = l.changeLiveKeys(ctx, c.op.liveKeys, &keyChange{until: c.counted})
		c.counted = 0
	}
}
