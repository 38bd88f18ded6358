package redisstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
)

// noeviction is the only maxmemory-policy under which entries are safe: they all have an
// expiry, which every other policy takes as leave to evict them.
const noeviction = "noeviction"

// What Check says.
const (
	evicting    = "REDIS MAY EVICT CLAIMS, and an evicted claim is a double execution: its maxmemory-policy is %s, set it to noeviction"
	notReported = "Redis does not report its maxmemory-policy (%s), and any but noeviction evicts claims: then requests are executed twice. Look into the service's console, or let the user call INFO; if it is noeviction, say so by store.redis.eviction_policy"
	hasEvicted  = "redis has evicted keys, and an evicted claim is a double execution: set its maxmemory-policy to noeviction, then restart idemproxy"
	severalOf   = "redis is one of several masters (its role is %s), and each may accept the same key: then requests are executed twice; use a Redis with one master"
	lostToSync  = "Redis is a replica that accepts writes: the next synchronisation with its master removes all claims, and requests are executed twice. Connect to the master"
	noDisk      = "Redis writes nothing to disk: when it restarts, every key is new, and retries are executed twice. Set appendonly yes"
)

// A master is what was last seen of one.
type master struct {
	run     string // the name of its process
	asked   time.Time
	evicted int64
	noSave  bool // it makes no snapshots
}

// watched is what Check remembers.
type watched struct {
	mu      sync.Mutex
	masters map[string]master // by address
	evicted int64
}

// Evicted returns how many keys the masters were seen to evict, of whatever program.
func (s *Store) Evicted() int64 {
	s.watched.mu.Lock()
	defer s.watched.mu.Unlock()
	return s.watched.evicted
}

// Check implements dedup.Checker. It finds out whether the masters keep what they acknowledge.
func (s *Store) Check(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*s.timeout)
	defer cancel()
	masters, err := s.masters(ctx)
	if err != nil {
		return nil, fmt.Errorf("find masters: %w", err)
	}
	failure := s.claimOnEach(ctx, len(masters))
	var warnings []string
	for address, client := range masters { // continue after a failure, to refresh every verdict
		found, err := s.checkMaster(ctx, address, client)
		if failure == nil || errors.Is(err, driver.ErrUnsafe) {
			failure = err
		}
		warnings = append(warnings, found...)
	}
	if failure != nil {
		return nil, failure
	}
	slices.Sort(warnings)
	return slices.Compact(warnings), nil
}

// checkMaster checks a master's configuration and records the verdict for new claims. It uses
// INFO, which more managed services allow than CONFIG.
func (s *Store) checkMaster(ctx context.Context, address string, client *redis.Client) (warnings []string, err error) {
	asked, opened := time.Now(), s.safety.connections.Load()
	text, err := client.Info(ctx).Result()
	reply := serverReply(err)
	if err != nil && (reply == "" || hasCode(reply, "BUSY", "LOADING")) { // inconclusive: the previous verdict stands
		if s.requireNoeviction {
			return nil, fmt.Errorf("query redis for its maxmemory-policy: %w", err)
		}
		return nil, nil
	}
	defer func() { s.safety.of(address).verdict.Store(&verdict{opened, err}) }()
	info := map[string]string{}
	for line := range strings.SplitSeq(text, "\r\n") {
		name, value, _ := strings.Cut(line, ":")
		info[name] = value
	}
	if strings.HasPrefix(info["role"], "active") { // KeyDB
		return nil, fmt.Errorf("%w: "+severalOf, driver.ErrUnsafe, info["role"])
	}
	if info["role"] == "slave" && info["slave_read_only"] == "0" {
		warnings = append(warnings, lostToSync)
	}
	if err == nil && s.see(ctx, address, client, info, asked).noSave && info["aof_enabled"] == "0" {
		warnings = append(warnings, noDisk)
	}
	evicts, err := s.checkEviction(info["maxmemory_policy"], err)
	if evicts != "" {
		warnings = append(warnings, evicts)
	}
	return warnings, err
}

// see compares a master with what it was, and returns what it is.
func (s *Store) see(ctx context.Context, address string, client *redis.Client, info map[string]string, asked time.Time) master {
	s.watched.mu.Lock()
	last, known := s.watched.masters[address]
	s.watched.mu.Unlock()
	now := master{run: info["run_id"], asked: asked, noSave: last.noSave}
	now.evicted, _ = strconv.ParseInt(info["evicted_keys"], 10, 64)
	if !known || now.run != last.run { // CONFIG is asked once: who may not use it has a log of refusals
		save, err := client.ConfigGet(ctx, "save").Result()
		value, ok := save["save"]
		now.noSave = err == nil && ok && value == ""
	}

	s.watched.mu.Lock()
	defer s.watched.mu.Unlock()
	last, known = s.watched.masters[address]
	if known && asked.Before(last.asked) {
		return last // another check was faster
	}
	if known && now.run == last.run {
		s.watched.evicted += max(now.evicted-last.evicted, 0)
	}
	s.watched.masters[address] = now
	return now
}

// checkEviction judges the policy that a master reports. If it reports none, err may say why.
func (s *Store) checkEviction(policy string, err error) (warning string, _ error) {
	reason := "INFO does not name it"
	if err != nil {
		reason = err.Error()
	}
	switch {
	case policy == noeviction:
		return "", nil
	case policy != "" && s.requireNoeviction:
		return "", fmt.Errorf("%w, and require_noeviction forbids that: "+evicting, driver.ErrUnsafe, policy)
	case policy != "":
		return fmt.Sprintf(evicting, policy), nil
	case s.requireNoeviction && s.Evicted() > 0:
		return "", fmt.Errorf("%w, and require_noeviction forbids that: "+hasEvicted, driver.ErrUnsafe)
	case s.saysNoeviction:
		return "", nil
	case s.requireNoeviction:
		return "", fmt.Errorf("require_noeviction: "+notReported, reason)
	default:
		return fmt.Sprintf(notReported, reason), nil
	}
}
