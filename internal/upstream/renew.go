package upstream

import "net"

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
	// maxAwaitedToRenew ends renewals while the service is busy. New connections then wait in its
	// listen queue, which can overflow, and which is lost when the service stops.
	maxAwaitedToRenew = 10
)

// shouldRenew reports whether a guarded request should open a new connection instead of using the
// idle connection c. A result of true counts toward renewalRate.
func (h *http1) shouldRenew(c *conn) bool {
	isBusy := h.awaited.Load() > maxAwaitedToRenew
	if isBusy || !c.isCheapToReplace() {
		return false
	}
	return h.renewals.Allow()
}

// isCheapToReplace reports whether a new connection needs no network, TLS handshake, or login.
func (c *conn) isCheapToReplace() bool {
	if c.pinned || c.pool.tls != nil || c.pool.upstream.Dialer != nil {
		return false
	}
	peer, isTCP := c.RemoteAddr().(*net.TCPAddr)
	return !isTCP || peer.IP.IsLoopback()
}
