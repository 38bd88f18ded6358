// Package outage detects that the upstream is down, so that requests with new keys can wait instead
// of being claimed and then failing. docs/development/waits.md lists the limit of each wait.
//
// There are two kinds of outage: the upstream accepts no connections, or it accepts requests and
// fails them, as a gateway without a backend does. Each has its own states. The detector also
// decides when the upstream is ready after a pause; see restart.go.
//
// # No connections
//
// This state applies to all hosts together; see connect.go.
//
//	state       new keys    next state
//	connected   go ahead    refusing, if a request can't connect
//	refusing    wait        starting, if a dial succeeds
//	                        connected, if a connection from before the failure is idle
//	starting    wait        connected, once health_path passes or outage_timeout has elapsed,
//	                        or immediately if there is no trusted health_path
//
// Without health_path, requests are therefore forwarded as soon as a restarted service opens its
// port. If the service shares its database with the proxy, the proxy may also reconnect first, and
// record the service's 500s.
//
// # Failing requests
//
// Each value of the Host header has its own state; see host.go. Only a failed probe marks a host as
// down. Failed requests never do, because one client's bad requests could then stop all others.
// Package streak gives a series of 500s a weaker effect.
//
//	state       new keys           next state
//	up          go ahead           suspected, after an unknown outcome or another host's outage
//	                               down, if a probe fails
//	suspected   wait for 100 ms    up, if the probe passes
//	                               down, if it fails
//	down        wait               up, if a probe passes
//	                               distrusted, if a request succeeds nevertheless; see "Probes"
//	distrusted  go ahead           up, if a probe passes
//
// In the code, a suspected host is one that is up and has a suspectedAt. A 500 starts a probe of
// health_path too, but makes no key wait for it, because working services send 500s.
//
// If the probe passes, the failure was a false alarm. Each false alarm makes the detector skip one
// more failure between probes, up to seven. At most two probes of a host run at a time, and 500s
// start at most five a second. Without health_path, only two hosts at a time are probed because
// another has gone down.
//
// # Probes
//
// A probe is a GET on a new connection, with the failed request's Host. It takes nothing from a
// client but an [upstream.Target]. It copies the HTTP version and "X-Forwarded-Proto: https" from
// the host's latest successful request; a redirect to another scheme or host does not count as a
// success. If no request has succeeded, the probe copies the failed request, and probes over TLS
// alternate between HTTP/1.1 and HTTP/2 while they fail.
//
// The operator has chosen health_path, so the detector trusts it as a load balancer would. It is
// distrusted only if it fails right after the host's first success; see check.go.
//
// Without health_path, the detector probes "/", which may fail while the service works. Fewer kinds
// of failure start that probe. While it fails, an occasional new key is forwarded as a trial, as in
// a half-open circuit breaker. If a trial succeeds, the probe is distrusted.
//
// A rejected alternative was a detector that calibrates itself with routine probes and trials for
// each route. It lost more keys, and rejected healthy requests.
package outage
