package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// A RedisServer is a Redis that tests share: the one that TEST_REDIS names, or one of
// our own, which keeps nothing on disk and evicts nothing.
type RedisServer struct {
	URL string
	dir string
	cmd *exec.Cmd // nil if it is not ours
}

func startRedis() (*RedisServer, error) {
	if url := os.Getenv("TEST_REDIS"); url != "" {
		return &RedisServer{URL: url}, nil
	}
	path, err := exec.LookPath("redis-server")
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "idemproxy-e2e-redis-")
	if err != nil {
		return nil, err
	}
	port := FreePort()
	s := &RedisServer{URL: "redis://" + LocalAddr(port), dir: dir}
	s.cmd = exec.Command(path, "--port", strconv.Itoa(port), "--bind", "127.0.0.1", "--dir", dir,
		"--save", "", "--appendonly", "no", "--maxmemory-policy", "noeviction")
	s.cmd.SysProcAttr = ChildAttr()
	if err := s.cmd.Start(); err != nil {
		return nil, err
	}
	client := redis.NewClient(&redis.Options{Addr: LocalAddr(port)})
	defer client.Close()
	if !Poll(func() bool { return client.Ping(context.Background()).Err() == nil }) {
		s.kill()
		return nil, errors.New("redis-server does not respond")
	}
	return s, nil
}

func (s *RedisServer) kill() {
	if s.cmd != nil {
		_ = s.cmd.Process.Kill()
		_ = s.cmd.Wait()
		os.RemoveAll(s.dir)
	}
}

// Client talks to the server about it.
func (s *RedisServer) Client(t *testing.T) *redis.Client {
	t.Helper()
	options, err := redis.ParseURL(s.URL)
	if err != nil {
		t.Fatal(err)
	}
	c := redis.NewClient(options)
	t.Cleanup(func() { c.Close() })
	return c
}

// SharedRedis skips a test on a machine without redis-server. In CI TestMain has failed
// already.
func SharedRedis(t *testing.T) *RedisServer {
	t.Helper()
	if Suite.redis == nil {
		t.Skip("no redis-server on PATH")
	}
	return Suite.redis
}

// quiet keeps the tests' own clients from writing between the tests' lines.
type quiet struct{}

func (quiet) Printf(context.Context, string, ...any) {}

// OnlyRedisKey is the only key with this prefix, besides what readiness probes write.
func OnlyRedisKey(t *testing.T, s *RedisServer, prefix string) string {
	t.Helper()
	keys, err := s.Client(t).Keys(context.Background(), prefix+"*").Result()
	if err != nil {
		t.Fatal(err)
	}
	keys = slices.DeleteFunc(keys, func(k string) bool { return k == prefix+"ping" })
	if len(keys) != 1 {
		t.Fatalf("Redis has the keys %q, want one", keys)
	}
	return keys[0]
}

// A RedisProcess is a redis-server of one test, with settings and files of its own.
type RedisProcess struct {
	t    *testing.T
	Port int
	dir  string
	args []string
	cmd  *exec.Cmd
}

// StartRedis starts one.
func StartRedis(t *testing.T, args ...string) *RedisProcess {
	t.Helper()
	RequireProgram(t, "redis-server")
	s := &RedisProcess{t: t, Port: FreePort(), dir: t.TempDir(), args: args}
	t.Cleanup(s.Kill)
	s.Start()
	return s
}

func (s *RedisProcess) Addr() string { return LocalAddr(s.Port) }

// Start starts it, again if it ended, with what it has on disk and some more arguments. It
// returns when the server responds, be it that it is loading.
func (s *RedisProcess) Start(more ...string) {
	s.t.Helper()
	args := append([]string{
		"--port", fmt.Sprint(s.Port), "--bind", "127.0.0.1", "--dir", s.dir, "--save", "",
		"--logfile", filepath.Join(s.dir, "log"), "--repl-diskless-sync-delay", "0",
	}, s.args...)
	s.cmd = exec.Command("redis-server", append(args, more...)...)
	s.cmd.SysProcAttr = ChildAttr()
	if err := s.cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	Eventually(s.t, "answering", func() bool {
		conn, err := net.DialTimeout("tcp", s.Addr(), time.Second)
		if err != nil {
			return false
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Second))
		_, _ = io.WriteString(conn, "PING\r\n")
		n, _ := conn.Read(make([]byte, 16))
		return n > 0
	})
}

// Kill ends it as a crash does.
func (s *RedisProcess) Kill() {
	if s.cmd == nil {
		return
	}
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait()
	s.cmd = nil
}

// Pause stops it without ending it: the kernel still accepts, nobody responds.
func (s *RedisProcess) Pause()  { _ = s.cmd.Process.Signal(syscall.SIGSTOP) }
func (s *RedisProcess) Resume() { _ = s.cmd.Process.Signal(syscall.SIGCONT) }

func (s *RedisProcess) Client() *redis.Client {
	c := redis.NewClient(&redis.Options{Addr: s.Addr(), MaxRetries: -1})
	s.t.Cleanup(func() { c.Close() })
	return c
}

// Do runs a command that must succeed.
func (s *RedisProcess) Do(args ...any) any {
	s.t.Helper()
	v, err := s.Client().Do(s.t.Context(), args...).Result()
	if err != nil {
		s.t.Fatalf("%v: %v", args[0], err)
	}
	return v
}

// StartRedisReplica starts a replica that is in step with its master.
func StartRedisReplica(t *testing.T, master *RedisProcess) *RedisProcess {
	t.Helper()
	s := StartRedis(t, "--replicaof", fmt.Sprintf("127.0.0.1 %d", master.Port))
	Eventually(t, "in step with its master", func() bool {
		info, _ := s.Client().Info(t.Context(), "replication").Result()
		return strings.Contains(info, "master_link_status:up")
	})
	return s
}

// A real Redis is killed, paused, loading, full, demoted, and comes back.

// DurableRedisArgs are the settings under which a Redis that is killed forgets nothing. With
// appendfsync everysec it does now and then: while the disk is busy with the last second,
// it acknowledges what it has not written yet.
var DurableRedisArgs = []string{"--appendonly", "yes", "--appendfsync", "always"}
