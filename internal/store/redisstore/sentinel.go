package redisstore

import (
	"context"
	"net"
	"time"

	"github.com/redis/go-redis/v9"
)

// sentinelLoginTimeout returns how much of the time for connecting to the master a login to one
// Sentinel may take. go-redis can wait for a hung Sentinel three times in one dial: it queries the
// one in use twice, and then waits for all of them. A short connect_timeout is not divided further,
// because a distant Sentinel needs about a second for TLS and the login.
func sentinelLoginTimeout(connectTimeout time.Duration) time.Duration {
	return max(connectTimeout/4, min(connectTimeout, time.Second))
}

// newFailoverClient returns a client that discovers the master through Sentinels.
func newFailoverClient(opts *redis.UniversalOptions, master, sentinels dialer) *redis.Client {
	failover := opts.Failover()
	loginTimeout := sentinelLoginTimeout(opts.DialTimeout)
	// go-redis uses the same Dialer for Sentinels and the master, so the Dialer cannot tell which
	// credentials to use. Connections to the master are authenticated by masterHook. All other
	// connections authenticate with the Sentinel credentials on first use.
	failover.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		// Pub/Sub connections are dialed without a deadline
		ctx, cancel := context.WithTimeout(ctx, opts.DialTimeout)
		defer cancel()
		conn, err := connect(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &sentinelConn{Conn: conn, addr: addr, dialer: sentinels, timeout: loginTimeout}, nil
	}
	// otherwise, connections would be dialed before masterHook is installed
	failover.MinIdleConns = 0
	client := redis.NewFailoverClient(failover)
	client.AddHook(masterHook{master})
	return client
}

// A masterHook authenticates new connections to the master.
type masterHook struct{ dialer }

// DialHook implements redis.Hook.
func (h masterHook) DialHook(next redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := next(ctx, network, addr)
		if err != nil {
			return nil, dialError{err}
		}
		plain := conn.(*sentinelConn)
		return h.login(ctx, plain.Conn, plain.addr)
	}
}

// ProcessHook implements redis.Hook.
func (masterHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

// ProcessPipelineHook implements redis.Hook.
func (masterHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// A sentinelConn is a connection to a Sentinel. It authenticates before the first write.
type sentinelConn struct {
	net.Conn
	addr    string
	dialer  dialer
	timeout time.Duration
	ready   net.Conn
}

// Write implements net.Conn.
func (c *sentinelConn) Write(b []byte) (int, error) {
	if c.ready == nil {
		ctx, cancel := context.WithTimeout(context.Background(), c.timeout)
		defer cancel()
		var err error
		c.ready, err = c.dialer.login(ctx, c.Conn, c.addr)
		if err != nil {
			return 0, err
		}
	}
	return c.ready.Write(b)
}

// Read implements net.Conn.
func (c *sentinelConn) Read(b []byte) (int, error) {
	if c.ready == nil {
		return 0, net.ErrClosed
	}
	return c.ready.Read(b)
}
