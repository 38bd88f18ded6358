package redisstore_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

// withUser creates the ACL user documented in docs/operations/stores.md, applies the given
// additional ACL rules, and returns a configuration for that user.
func withUser(t *testing.T, server *testenv.RedisServer, changes ...any) redisstore.Config {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "operations", "stores.md"))
	must(t, err)
	_, rest, found := strings.Cut(string(text), "\nACL SETUSER ")
	if !found {
		t.Fatal("docs/operations/stores.md has no ACL SETUSER line")
	}
	line, _, _ := strings.Cut(rest, "\n")
	words := strings.Fields(strings.Replace(line, "~payments:production:", "~"+prefix, 1))
	args := []any{"acl", "setuser"}
	for _, word := range words {
		args = append(args, word)
	}
	must(t, server.Client().Do(t.Context(), append(args, changes...)...).Err())
	c := configFor(server.Addr())
	c.Username, c.Password = words[0], "PASSWORD"
	return c
}

// At maxmemory, new IDs are rejected but existing entries can still change. The test also verifies
// that the ACL permissions documented in docs/operations/stores.md are sufficient.
func TestFull(t *testing.T) {
	server := testenv.StartRedis(t)
	s := open(t, withUser(t, server, "-hello", "-client"), prefix, longTimeout)
	id, c := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, c)
	// even an empty server exceeds this limit
	must(t, server.Client().ConfigSet(t.Context(), "maxmemory", "500kb").Err())
	fresh := newID()
	for _, next := range []driver.Entry{c, {State: driver.Recorded, Token: c.Token, TTL: time.Hour, Data: []byte("x")}} {
		_, _, err := s.Swap(t.Context(), fresh, driver.Version{}, next)
		wantNotApplied(t, err)
		if !errors.Is(err, driver.ErrFull) {
			t.Fatalf("got %v, want %v", err, driver.ErrFull)
		}
	}
	mustSwap(t, s, id, driver.Version{}, c) // repeating an existing claim succeeds
	mustSwap(t, s, id, c.Version(), driver.Entry{Lease: 2 * time.Hour})
	mustSwap(t, s, id, c.Version(), driver.Entry{State: driver.Unknown})
	next := newClaim()
	mustSwap(t, s, id, driver.Version{Token: c.Token, State: driver.Unknown}, next)
	large := string(make([]byte, 1<<20))
	mustSwap(t, s, id, next.Version(), newRecord(large))
	wantReplay(t, s, id, large)
	if left := server.Client().PTTL(t.Context(), prefix+string(id)).Val(); left <= 0 || left > time.Hour {
		t.Fatalf("got TTL %v, want a positive one of at most 1h", left)
	}
	mustSwap(t, s, id, driver.Version{Token: next.Token, State: driver.Recorded}, driver.Entry{})
	if exists(t, server, fresh) || exists(t, server, id) {
		t.Fatal("a rejected or deleted entry exists")
	}
	if _, _, err := s.List(t.Context(), driver.AllEntries, "", 10); err != nil {
		t.Fatalf("List: %v", err)
	}
	if denied, err := server.Client().Do(t.Context(), "acl", "log").Slice(); err != nil || len(denied) > 0 {
		t.Fatalf("ACL LOG = %v, %v; want no denied commands", denied, err)
	}
}

// A Redis key that is not a string, has an empty value, or has no TTL is reported as unreadable and
// left intact. The conformance suite cannot create such keys.
func TestForeignKeys(t *testing.T) {
	server := testenv.StartRedis(t)
	s, client, ctx := open(t, configFor(server.Addr()), prefix, longTimeout), server.Client(), t.Context()
	hash, empty, noTTL, c := newID(), newID(), newID(), newClaim()
	must(t, client.HSet(ctx, prefix+string(hash), "field", "value").Err())
	must(t, client.Set(ctx, prefix+string(empty), "", 0).Err())
	mustSwap(t, s, noTTL, driver.Version{}, c)
	must(t, client.Persist(ctx, prefix+string(noTTL)).Err())
	for _, id := range []driver.ID{hash, empty, noTTL} {
		_, get := s.Get(ctx, id)
		_, _, claimed := s.Swap(ctx, id, driver.Version{}, newClaim())
		_, _, removed := s.Swap(ctx, id, driver.Version{}, driver.Entry{})
		for _, err := range []error{get, claimed, removed} {
			if !errors.Is(err, driver.ErrUnreadable) {
				t.Errorf("got %v, want %v", err, driver.ErrUnreadable)
			}
		}
		if !exists(t, server, id) {
			t.Error("a foreign key was deleted")
		}
	}
	if page, _, err := s.List(ctx, driver.AllEntries, "", 100); err != nil || len(page) != 0 {
		t.Errorf("List = %+v, %v; want no entries", page, err)
	}
}

func TestCheck(t *testing.T) {
	server := testenv.StartRedis(t)
	c := withUser(t, server, "-info")
	strict, declared := c, c
	strict.RequireNoeviction = true
	declared.RequireNoeviction, declared.EvictionPolicy = true, "noeviction"
	check := func(what string, want []string, strictOK, declaredOK bool) {
		t.Helper()
		warnings, err := open(t, c, prefix, longTimeout).Check(t.Context())
		must(t, err)
		if len(warnings) != len(want) {
			t.Fatalf("%s: got warnings %v, want %q", what, warnings, want)
		}
		for i, w := range want {
			if !strings.Contains(warnings[i].Text, w) {
				t.Errorf("%s: got warning %q, want %q", what, warnings[i].Text, w)
			}
		}
		for c, ok := range map[*redisstore.Config]bool{&strict: strictOK, &declared: declaredOK} {
			if _, err := open(t, *c, prefix, longTimeout).Check(t.Context()); (err == nil) != ok {
				t.Errorf("%s with require_noeviction and eviction_policy %q: got error %v, want success: %v", what, c.EvictionPolicy, err, ok)
			}
		}
	}
	set := func(name, value string) { must(t, server.Client().ConfigSet(t.Context(), name, value).Err()) }
	check("INFO not permitted", []string{"does not report its maxmemory-policy (NOPERM", "no index of unfinished keys, because the user lacks +info"}, false, true)
	server.Do("acl", "setuser", c.Username, "+info")
	check("no AOF, and CONFIG not permitted", []string{"AOF persistence turned off"}, true, true)
	set("appendonly", "yes")
	check("noeviction", nil, true, true)
	set("maxmemory-policy", "volatile-lru")
	check("volatile-lru", []string{"may evict claims"}, false, false)
	set("maxmemory-policy", "noeviction")
	set("replica-read-only", "no")
	must(t, server.Client().SlaveOf(t.Context(), "127.0.0.1", "1").Err())
	if _, err := open(t, c, prefix, longTimeout).Check(t.Context()); !errors.Is(err, driver.ErrUnsafe) {
		t.Errorf("a replica that accepts writes: got error %v, want %v", err, driver.ErrUnsafe)
	}
}

// The store works without the administrative commands that managed services often disable.
func TestForbiddenCommands(t *testing.T) {
	var args []string
	for _, command := range []string{"config", "info", "client", "command", "hello", "script", "wait"} {
		args = append(args, "--rename-command", command, "")
	}
	s := open(t, configFor(testenv.StartRedis(t, args...).Addr()), prefix, longTimeout)
	id, c := newID(), newClaim()
	mustSwap(t, s, id, driver.Version{}, c)
	mustSwap(t, s, id, c.Version(), newRecord("response"))
	wantReplay(t, s, id, "response")
}

// The claim has time for a new connection's handshake and for its own write, but not for INFO.
func TestSlowClaimDoesNotWaitForRecheck(t *testing.T) {
	t.Parallel()
	server := testenv.StartRedis(t)
	shim := testenv.StartShim(t, server.Addr())
	c := configFor(shim.Addr())
	c.RequireNoeviction = true
	c.ConnectTimeout = longTimeout
	s := open(t, c, prefix, 8*time.Second)
	must(t, tryClaim(t.Context(), s))

	server.Do("client", "kill", "type", "normal")
	shim.DelayReplies(2800 * time.Millisecond)
	defer shim.DelayReplies(0)
	testenv.Eventually(t, "a claim", func() bool {
		err := tryClaim(t.Context(), s)
		if err != nil && strings.Contains(err.Error(), "maxmemory-policy") {
			t.Fatalf("the claim waited for the check: %v", err)
		}
		return err == nil
	})
}
