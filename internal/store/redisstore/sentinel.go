package redisstore

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// newFailoverClient returns a client that discovers the master through Sentinels.
func newFailoverClient(opts *redis.UniversalOptions, master, sentinels dialer) *redis.Client {
	failover := opts.Failover()
	logins := &sentinelLogins{dialer: sentinels, timeout: opts.DialTimeout}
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
		return &sentinelConn{Conn: conn, addr: addr, logins: logins}, nil
	}
	// otherwise, connections would be dialed before masterHook is installed
	failover.MinIdleConns = 0
	client := redis.NewFailoverClient(failover)
	client.AddHook(masterHook{dialer: master})
	return client
}

// A masterHook authenticates new connections to the master.
type masterHook struct {
	nopHook
	dialer
}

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

// sentinelLogins logs in to the Sentinels, and keeps a hung one from using up the time for finding
// the master.
type sentinelLogins struct {
	dialer  dialer
	timeout time.Duration // for one login, but also for the whole search
	anyFast atomic.Bool   // a login has ended before it could count as hung
}

// login is like dialer.login. It gives up after a quarter of the timeout, because go-redis can wait
// for a hung Sentinel three times in one search: it queries the one in use twice, and then waits
// for all of them. If no login has been that fast, the network is slow, and the full timeout
// applies.
func (l *sentinelLogins) login(conn net.Conn, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), l.timeout)
	defer cancel()
	hung := time.AfterFunc(max(l.timeout/4, time.Second), func() {
		if l.anyFast.Load() {
			_ = conn.SetDeadline(time.Now()) // fails only if conn is closed
		}
	})
	ready, err := l.dialer.login(ctx, conn, addr)
	wasFast := hung.Stop()
	if wasFast && err == nil {
		l.anyFast.Store(true)
	}
	return ready, err
}

// A sentinelConn is a connection to a Sentinel. It authenticates before the first write.
type sentinelConn struct {
	net.Conn
	addr   string
	logins *sentinelLogins
	ready  net.Conn
}

// Write implements net.Conn.
func (c *sentinelConn) Write(b []byte) (int, error) {
	if c.ready == nil {
		var err error
		c.ready, err = c.logins.login(c.Conn, c.addr)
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
