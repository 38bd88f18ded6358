package redisstore_test

import (
	"bufio"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/redisstore"
	"idemproxy/test/support/testenv"
)

const indexKey = prefix + ".unfinished"

// An indexFixture is a store with 200 completed keys and some claims.
type indexFixture struct {
	*redisstore.Store
	t      *testing.T
	server *testenv.RedisServer
	claims []driver.ID
}

func newIndexFixture(t *testing.T, args ...string) *indexFixture {
	t.Parallel()
	f := &indexFixture{t: t, server: testenv.StartRedis(t, args...)}
	f.connect(configFor(f.server.Addr()))
	for range 200 {
		record := newRecord("response")
		record.Token = driver.NewToken()
		mustSwap(t, f, newID(), driver.Version{}, record)
	}
	f.claim(40)
	return f
}

func (f *indexFixture) connect(c redisstore.Config) { f.Store = open(f.t, c, prefix, longTimeout) }

func (f *indexFixture) claim(n int) {
	f.t.Helper()
	for range n {
		id := newID()
		mustSwap(f.t, f, id, driver.Version{}, newClaim())
		f.claims = append(f.claims, id)
	}
}

// list returns the claims in up to the given number of pages.
func (f *indexFixture) list(cursor string, pages int) (ids []driver.ID, next string) {
	f.t.Helper()
	for range pages {
		page, next, err := f.List(f.t.Context(), driver.OnlyClaimed, cursor, 10)
		must(f.t, err)
		for _, e := range page {
			ids = append(ids, e.ID)
		}
		if cursor = next; next == "" {
			break
		}
	}
	return ids, cursor
}

const allPages = 1000

// wantClaims checks that a listing finds exactly the claims, and whether it needs SCAN.
func (f *indexFixture) wantClaims(scans bool) {
	f.t.Helper()
	f.server.Do("config", "resetstat")
	ids, _ := f.list("", allPages)
	f.wantAll(ids)
	if got := strings.Contains(f.server.Client().Info(f.t.Context(), "commandstats").Val(), "cmdstat_scan:"); got != scans {
		f.t.Fatalf("the listing used SCAN: %v, want %v", got, scans)
	}
}

func (f *indexFixture) wantAll(ids []driver.ID) {
	f.t.Helper()
	slices.Sort(ids)
	slices.Sort(f.claims)
	if ids = slices.Compact(ids); !slices.Equal(ids, f.claims) {
		f.t.Fatalf("listed %d claims, want the %d that exist", len(ids), len(f.claims))
	}
}

// wantRebuild checks that the next listing scans, and that the one after it doesn't.
func (f *indexFixture) wantRebuild() {
	f.t.Helper()
	f.wantClaims(true)
	f.wantClaims(false)
}

func (f *indexFixture) wantMember(id driver.ID, want bool) {
	f.t.Helper()
	if got := f.server.Do("sismember", indexKey, prefix+string(id)) == int64(1); got != want {
		f.t.Fatalf("the key is in the index: %v, want %v", got, want)
	}
}

func wantNoIndex(t *testing.T, s *redisstore.Store, reason string) {
	t.Helper()
	warnings, err := s.Check(t.Context())
	must(t, err)
	if !slices.ContainsFunc(warnings, func(w driver.Warning) bool { return w.Advisory && strings.Contains(w.Text, "because "+reason) }) {
		t.Fatalf("got warnings %v, want an advisory one with %q", warnings, reason)
	}
}

func TestIndexFollowsLifecycle(t *testing.T) {
	f := newIndexFixture(t)
	f.wantMember(f.claims[0], false) // only a listing creates the index
	f.wantRebuild()
	for _, end := range []driver.Entry{newRecord("response"), {}, {State: driver.Unknown}} {
		id, c := newID(), newClaim()
		mustSwap(t, f, id, driver.Version{}, c)
		mustSwap(t, f, id, c.Version(), driver.Entry{Lease: time.Minute})
		f.wantMember(id, true)
		mustSwap(t, f, id, c.Version(), end)
		f.wantMember(id, end.State == driver.Unknown)
	}
	f.claim(1)
	f.wantClaims(false)
}

func TestIndexIsBuiltInFullStore(t *testing.T) {
	f := newIndexFixture(t)
	f.server.Do("config", "set", "maxmemory", "500kb")
	f.wantRebuild()
}

func TestFailedUpdateDeletesIndex(t *testing.T) {
	f := newIndexFixture(t)
	f.wantRebuild()
	unrestricted := f.Store
	f.connect(withUser(t, f.server, "-sadd"))
	f.claim(1)
	f.Store = unrestricted
	f.wantRebuild()
}

func TestRestrictedUserScans(t *testing.T) {
	f := newIndexFixture(t)
	for _, missing := range []string{"-info", "-sadd", "-srem", "-sismember", "-sscan"} {
		f.connect(withUser(t, f.server, missing))
		f.wantClaims(true)
		f.claim(1)
		f.wantClaims(true)
		wantNoIndex(t, f.Store, "the user lacks")
	}
	f.connect(withUser(t, f.server))
	f.wantRebuild()
}

func TestIndexDeletedWhileItIsRead(t *testing.T) {
	f := newIndexFixture(t)
	f.claim(200) // newer servers return a small set in one page
	f.wantRebuild()
	first, cursor := f.list("", 1)
	f.server.Do("del", indexKey)
	rest, _ := f.list(cursor, allPages)
	f.wantAll(append(first, rest...))
}

func TestScanDoesNotCompleteReplacedIndex(t *testing.T) {
	f := newIndexFixture(t)
	_, cursor := f.list("", 10)
	f.server.Do("del", indexKey)
	f.list("", 1)
	f.list(cursor, allPages)
	f.wantRebuild()
}

func TestListingStartsOverOnAnotherServer(t *testing.T) {
	f := newIndexFixture(t, "--appendonly", "yes", "--appendfsync", "always")
	f.claim(200)
	for range 2 { // first a scan, and then the index
		first, cursor := f.list("", 10)
		f.server.Kill()
		f.server.Restart()
		f.connect(configFor(f.server.Addr()))
		rest, _ := f.list(cursor, allPages)
		f.wantAll(append(first, rest...))
		f.wantClaims(false)
	}
}

func TestAnotherInstanceCompletesIndex(t *testing.T) {
	f := newIndexFixture(t)
	_, cursor := f.list("", 10)
	f.connect(configFor(f.server.Addr()))
	f.claim(20) // some are behind the cursor
	f.list(cursor, allPages)
	f.wantClaims(false)
}

func TestListingPrunesIndex(t *testing.T) {
	f := newIndexFixture(t)
	f.list("", 1) // leaves a ticket
	f.wantRebuild()
	f.server.Do("pexpire", prefix+string(f.claims[0]), 0)
	f.server.Do("setrange", prefix+string(f.claims[1]), 3, "r")
	f.claims = f.claims[2:]
	if ttl := f.server.Client().PTTL(t.Context(), indexKey).Val(); ttl <= 0 || ttl > 12*time.Hour {
		t.Errorf("the index has the TTL %v, want at most 12h", ttl)
	}
	f.server.Do("expire", indexKey, 3600)
	f.wantClaims(false)
	if n := f.server.Do("scard", indexKey); n != int64(len(f.claims)+1) {
		t.Errorf("the index has %d members, want %d claims and its mark", n, len(f.claims))
	}
	if ttl := f.server.Client().PTTL(t.Context(), indexKey).Val(); ttl <= time.Hour {
		t.Errorf("a listing has left the index with the TTL %v", ttl)
	}
}

func TestServiceRejectsTwoKeys(t *testing.T) {
	for _, reply := range []string{"CROSSSLOT Keys in request don't hash to the same slot", "ERR keys must be on one node"} {
		t.Run(reply, func(t *testing.T) {
			f := newIndexFixture(t)
			f.wantRebuild()
			var rejected atomic.Int64
			f.connect(startRouter(t, func(keys []any) (*testenv.RedisServer, string) {
				if len(keys) > 1 {
					rejected.Add(1)
					return nil, reply
				}
				return f.server, ""
			}))
			f.wantClaims(true)
			f.claim(1)
			rejected.Store(0)
			if f.claim(10); rejected.Load() > 0 {
				t.Error("later swaps still try two keys")
			}
			f.wantClaims(true)
			wantNoIndex(t, f.Store, "it rejects scripts with two keys")
			f.connect(configFor(f.server.Addr()))
			f.wantRebuild()
		})
	}
}

func TestPassingErrorKeepsIndex(t *testing.T) {
	f := newIndexFixture(t)
	f.wantRebuild()
	var scripts atomic.Int64
	f.connect(startRouter(t, func(keys []any) (*testenv.RedisServer, string) {
		if len(keys) > 1 && scripts.Add(1) <= 3 {
			return nil, "upstream failure"
		}
		return f.server, ""
	}))
	wantInDoubt(t, tryClaim(t.Context(), f))
	f.claim(1)
	f.wantClaims(false)
}

func TestServiceRoutesByFirstKey(t *testing.T) {
	f := newIndexFixture(t)
	f.wantRebuild() // before the second shard was added
	second := testenv.StartRedis(t)
	f.connect(startRouter(t, func(keys []any) (*testenv.RedisServer, string) {
		if len(keys) == 0 || f.server.Do("exists", keys[0]) == int64(1) || crc32.ChecksumIEEE([]byte(keys[0].(string)))%2 == 0 {
			return f.server, ""
		}
		return second, ""
	}))
	f.wantClaims(true)
	f.wantMember(f.claims[0], false)
	wantNoIndex(t, f.Store, "it spreads keys")
}

// startRouter starts a Redis proxy. The route function gets the keys of a script, or nil for
// another command. It returns either the server for the command, or an error reply.
func startRouter(t *testing.T, route func(keys []any) (*testenv.RedisServer, string)) redisstore.Config {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	serve := func(c net.Conn) {
		defer c.Close()
		r := bufio.NewReader(c)
		for args := readCommand(r); args != nil; args = readCommand(r) {
			var keys []any
			if strings.HasPrefix(args[0].(string), "eval") {
				var n int
				_, _ = fmt.Sscan(args[2].(string), &n)
				keys = args[3 : 3+n]
			}
			switch server, reply := route(keys); {
			case args[0] == "hello":
				writeReply(c, nil, errors.New("ERR unknown command"))
			case server == nil:
				writeReply(c, nil, errors.New(reply))
			default:
				value, err := server.Client().Do(t.Context(), args...).Result()
				writeReply(c, value, err)
			}
		}
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go serve(c)
		}
	}()
	return configFor(l.Addr().String())
}

// readCommand returns the arguments of the next command, or nil after an error.
func readCommand(r *bufio.Reader) (args []any) {
	var count, size int
	_, _ = fmt.Fscanf(r, "*%d\n", &count)
	for range count {
		_, _ = fmt.Fscanf(r, "$%d\n", &size)
		arg := make([]byte, size+len("\r\n"))
		if _, err := io.ReadFull(r, arg); err != nil {
			return nil
		}
		args = append(args, string(arg[:size]))
	}
	return args
}

func writeReply(w io.Writer, value any, err error) {
	if err != nil && !errors.Is(err, redis.Nil) {
		fmt.Fprintf(w, "-%v\r\n", err)
		return
	}
	switch v := value.(type) {
	case int64:
		fmt.Fprintf(w, ":%d\r\n", v)
	case string:
		fmt.Fprintf(w, "$%d\r\n%s\r\n", len(v), v)
	case []any:
		fmt.Fprintf(w, "*%d\r\n", len(v))
		for _, item := range v {
			writeReply(w, item, nil)
		}
	default:
		fmt.Fprint(w, "$-1\r\n")
	}
}
