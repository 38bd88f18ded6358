package harness

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

// DurableRedisArgs configures a Redis server so that it loses no data when killed. "appendfsync
// everysec" is not enough: in that mode, Redis acknowledges commands before writing them if the
// disk is busy.
var DurableRedisArgs = []string{"--appendonly", "yes", "--appendfsync", "always"}

// Redis is the Redis server that a package's tests share.
type Redis struct{ URL string }

// SharedRedis returns the server that a package's tests share. It uses TEST_REDIS if set, and
// otherwise starts a server without persistence or eviction.
func SharedRedis(t *testing.T) Redis {
	t.Helper()
	return Redis{sharedURL(t, "TEST_REDIS", "redis-server", sharedRedis)}
}

// Client returns a client that is closed when the test ends.
func (s Redis) Client(t *testing.T) *redis.Client {
	t.Helper()
	options, err := redis.ParseURL(s.URL)
	if err != nil {
		t.Fatal(err)
	}
	options.ReadTimeout = Timeout
	c := redis.NewClient(options)
	t.Cleanup(func() { c.Close() })
	return c
}

// OnlyKey returns the single key with the given prefix, ignoring internal entries.
func (s Redis) OnlyKey(t *testing.T, prefix string) string {
	t.Helper()
	keys, err := s.Client(t).Keys(context.Background(), prefix+"*").Result()
	if err != nil {
		t.Fatal(err)
	}
	keys = slices.DeleteFunc(keys, func(k string) bool { return strings.HasPrefix(k, prefix+".") })
	if len(keys) != 1 {
		t.Fatalf("got Redis keys %q, want one", keys)
	}
	return keys[0]
}

// StartRedisReplica starts a replica of master and waits until it has synchronized.
func StartRedisReplica(t *testing.T, master *testenv.RedisServer) *testenv.RedisServer {
	t.Helper()
	return StartRedisReplicaOf(t, master.Addr())
}

// StartRedisReplicaOf is like StartRedisReplica, but takes the master's address as host:port.
// Pass the address of a [testenv.Shim] to inject faults into the replication stream.
func StartRedisReplicaOf(t *testing.T, addr string) *testenv.RedisServer {
	t.Helper()
	host, port, _ := strings.Cut(addr, ":")
	s := testenv.StartRedis(t, "--replicaof", host, port)
	Eventually(t, "the replica to synchronize", func() bool {
		return strings.Contains(s.Client().Info(t.Context(), "replication").Val(), "master_link_status:up")
	})
	return s
}

// discardLogger keeps go-redis from logging to the test output.
type discardLogger struct{}

func (discardLogger) Printf(context.Context, string, ...any) {}

// Decompressed returns a Redis value with its data decompressed, if the data is compressed.
func Decompressed(t *testing.T, value string) string {
	t.Helper()
	const headerLength, verbatimHead = 40, 44
	frame, compressed := strings.CutPrefix(value[min(len(value), headerLength):], "IDZ1")
	if !compressed {
		return value
	}
	head := value[:headerLength]
	if rest, isRecord := strings.CutPrefix(frame, "\x01"); isRecord {
		head, frame = head+rest[:verbatimHead], rest[verbatimHead:]
	}
	decoder, _ := zstd.NewReader(nil) // fails only for invalid options
	defer decoder.Close()
	b, err := decoder.DecodeAll([]byte(frame), []byte(head))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
