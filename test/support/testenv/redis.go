package testenv

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// Redis is a redis-server process. Persistence is disabled unless the server's arguments enable it.
// Methods that start or stop the server are not safe for concurrent use.
type Redis struct {
	daemon
	argv []string
}

// NewRedis prepares a server that keeps its files in dir, without starting it. The args
// are redis-server options, such as "--maxmemory", "10mb".
func NewRedis(dir string, port int, args ...string) (*Redis, error) {
	program, err := FindProgram("redis-server")
	if err != nil {
		return nil, err
	}
	// Use a configuration file, because Sentinels and replicas need to rewrite their configuration.
	conf := filepath.Join(dir, "redis.conf")
	text := fmt.Sprintf("bind 127.0.0.1\nport %d\ndir %q\n", port, dir)
	if !slices.Contains(args, "--sentinel") {
		text += "save \"\"\nrepl-diskless-sync-delay 0\n"
	}
	s := &Redis{daemon{dir: dir, port: port}, append([]string{program, conf}, args...)}
	return s, os.WriteFile(conf, []byte(text), 0o600)
}

// LaunchRedis starts a server in a temporary directory. The caller must Close it. If
// Redis is not installed, the error wraps exec.ErrNotFound.
func LaunchRedis(args ...string) (*Redis, error) {
	dir, err := os.MkdirTemp("", "idemredis")
	if err != nil {
		return nil, err
	}
	s, err := NewRedis(dir, FreePort(), args...)
	if err != nil {
		_ = os.RemoveAll(dir)
		return nil, err
	}
	if err := s.Start(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Configure appends lines to the server's configuration file.
func (s *Redis) Configure(lines string) error {
	text, err := os.ReadFile(s.argv[1])
	if err != nil {
		return err
	}
	return os.WriteFile(s.argv[1], append(text, lines...), 0o600)
}

// Command returns the server's command line, for callers that supervise the process.
func (s *Redis) Command() []string { return s.argv }

// URL returns the server's redis:// URL.
func (s *Redis) URL() string { return "redis://" + s.Addr() }

// Start starts a stopped server. The extra arguments apply to this run only. Start returns as soon
// as the server replies, even if the server is still loading its data.
func (s *Redis) Start(args ...string) error {
	return s.start(slices.Concat(s.argv, args), func() error {
		_, err := s.ping()
		return err
	})
}

// Kill simulates a crash. It does nothing if the server isn't running.
func (s *Redis) Kill() { s.stop(syscall.SIGKILL) }

// Stop shuts the server down gracefully. It does nothing if the server isn't running.
func (s *Redis) Stop() { s.stop(syscall.SIGTERM) }

// Close kills the server and removes its directory.
func (s *Redis) Close() {
	s.Kill()
	_ = os.RemoveAll(s.dir)
}

// ping returns the server's reply to PING, which may be an error such as -LOADING. It doesn't use
// go-redis, which stops dialing for a second after repeated failures.
func (s *Redis) ping() (string, error) {
	conn, err := net.DialTimeout("tcp", s.Addr(), time.Second)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Second))
	_, _ = io.WriteString(conn, "PING\r\n")
	return bufio.NewReader(conn).ReadString('\n')
}

// RedisServer wraps a Redis server for use by a single test.
type RedisServer struct {
	*Redis
	t      testing.TB
	client *redis.Client
}

// StartRedis starts a server with the given redis-server options and kills it when the test ends.
// It skips the test under the same conditions as RequireProgram.
func StartRedis(t testing.TB, args ...string) *RedisServer {
	t.Helper()
	s := NewRedisServer(t, args...)
	must(t, s.Start())
	return s
}

// StartSentinel starts a Sentinel that monitors master under the given name and fails
// over once the master has been unreachable for half a second.
func StartSentinel(t testing.TB, name string, master *RedisServer) *RedisServer {
	t.Helper()
	s := NewRedisServer(t, "--sentinel")
	must(t, s.Configure("sentinel monitor "+name+" 127.0.0.1 "+strconv.Itoa(master.port)+" 1\n"+
		"sentinel down-after-milliseconds "+name+" 500\nsentinel failover-timeout "+name+" 3000\n"))
	must(t, s.Start())
	return s
}

// NewRedisServer is like StartRedis, but leaves the start to the caller.
func NewRedisServer(t testing.TB, args ...string) *RedisServer {
	t.Helper()
	RequireProgram(t, "redis-server")
	s, err := NewRedis(t.TempDir(), FreePort(), args...)
	must(t, err)
	client := redis.NewClient(&redis.Options{Addr: s.Addr(), MaxRetries: -1, DialerRetries: 1, PoolSize: 4, ReadTimeout: Timeout})
	t.Cleanup(func() {
		_ = client.Close()
		s.Kill()
	})
	return &RedisServer{s, t, client}
}

// Client returns a client that doesn't retry. It is closed when the test ends.
func (s *RedisServer) Client() *redis.Client { return s.client }

// Do runs a command and returns its reply. It fails the test on an error.
func (s *RedisServer) Do(args ...any) any {
	s.t.Helper()
	reply, err := s.client.Do(s.t.Context(), args...).Result()
	must(s.t, err)
	return reply
}

// Restart stops the server if it is running, starts it again, and waits until it has loaded its
// saved data. The extra arguments also apply to later restarts.
func (s *RedisServer) Restart(args ...string) {
	s.t.Helper()
	s.BeginRestart(args...)
	Eventually(s.t, "Redis to load its data", func() bool {
		reply, err := s.ping()
		return err == nil && !strings.HasPrefix(reply, "-LOADING")
	})
}

// BeginRestart is like Restart, but returns while the server may still be loading its data.
func (s *RedisServer) BeginRestart(args ...string) {
	s.t.Helper()
	s.Stop()
	s.argv = append(s.argv, args...)
	must(s.t, s.Start())
}
