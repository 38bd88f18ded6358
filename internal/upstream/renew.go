package upstream

import (
	"net"
	"time"

	"golang.org/x/time/rate"
)

// When a service reloads, a retiring worker stops reading from its idle connections, and then
// closes them. A request that is written to one of them never runs, but TCP can't prove that, so
// its outcome is unknown. A new connection reaches a worker that is still accepting requests.
//
// A guarded request therefore renews an idle connection: it closes it, and opens another. It does
// so only where that is cheap, and within these limits.
const (
	// renewalRate, per second, and renewalBurst limit the cost in CPU time, and in local ports,
	// which stay in TIME_WAIT for a minute. The burst fits a listen queue of five, which is the
	// default of Python's servers.
	renewalRate  = 100
	renewalBurst = 4
	// renewalTokens is the cost of a renewal in the rate limiter. Reusing a connection costs one
	// token, so renewals become rarer as traffic grows. They stop at 1,000 requests a second,
	// where they would protect few requests and slow down all of them.
	renewalTokens = 10
	// maxAwaitedToRenew ends renewals while the service is busy. New connections then wait in its
	// listen queue, which can overflow, and which is lost when the service stops.
	maxAwaitedToRenew = 10
)

func newRenewalLimiter() *rate.Limiter {
	return rate.NewLimiter(renewalRate*renewalTokens, renewalBurst*renewalTokens)
}

// shouldRenew reports whether a guarded request should open a new connection instead of using the
// idle connection c. It takes the request's tokens.
func (h *http1) shouldRenew(c *conn) bool {
	if !c.isCheapToReplace() {
		return false
	}

	now := time.Now()
	isBusy := h.awaited.Load() > maxAwaitedToRenew
	renews := !isBusy && h.renewals.AllowN(now, renewalTokens)
	if !renews {
		h.renewals.AllowN(now, 1)
	}
	return renews
}

// isCheapToReplace reports whether a new connection needs no network, TLS handshake, or login.
func (c *conn) isCheapToReplace() bool {
	return c.local && !c.pinned && c.pool.upstream.tls == nil
}

// isLocal reports whether c is a loopback or Unix socket connection. It is false with an
// in-memory dialer.
func (h *http1) isLocal(c net.Conn) bool {
	if h.upstream.Dialer != nil {
		return false
	}
	peer, isTCP := c.RemoteAddr().(*net.TCPAddr)
	return !isTCP || peer.IP.IsLoopback()
}
