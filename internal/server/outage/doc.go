// Package outage detects that the upstream is down, so that requests with new keys can wait instead of being claimed
// and then failing. docs/reference/limits.md lists the behavior that operators see.
//
// There are two kinds of outage. If a request can't connect, new keys for all hosts wait until the upstream has
// started; see connect.go. If the upstream accepts requests but fails them, as a gateway without a backend does,
// probes detect the outage separately for each value of the Host header.
//
// The detector also decides when the upstream is ready after a pause; see restart.go.
//
// # How probing works
//
// A failed request starts a probe. If the probe fails too, the host is down, and its new keys wait until a probe
// passes. Failed requests alone never mark a host as down, because one client's bad requests could then stop all
// other clients.
//
// A probe is a GET on a new connection, with the failed request's Host. It takes nothing from a client but an
// [upstream.Target]. It copies the HTTP version and "X-Forwarded-Proto: https" from the host's latest successful
// request; a redirect to another scheme or host does not count as a success. If no request has succeeded, the probe
// copies the failed request, and probes over TLS alternate between HTTP/1.1 and HTTP/2 while they fail.
//
// An unknown outcome raises an alarm: new keys wait up to 100 ms for the probe's result. They don't wait for a probe
// of health_path that follows a 500, because working services send 500s too. If the probe passes, the failure was a
// false alarm. Each false alarm makes the detector skip one more failure between probes, up to seven. At most two
// probes of a host run at a time, and 500s start at most five a second.
//
// Hosts often share a service, so when one goes down, every other host is probed before its next new key, which also
// waits up to 100 ms. Without health_path, two hosts at a time are probed that way.
//
// # Trusting the probe
//
// The operator has chosen health_path, so the detector trusts it as a load balancer would. The exception is a path
// that fails right after the host's first success; see check.go. Such a probe is distrusted, which means that its
// failures are ignored until it passes.
//
// Without health_path, the detector probes "/", which may fail while the service works. Fewer kinds of failure start
// that probe, and while it fails, an occasional new key is forwarded as a trial. If a trial succeeds, the probe is
// distrusted.
//
// A rejected alternative was a detector that calibrates itself with routine probes and trials for each route. It lost
// more keys, and rejected healthy requests.
package outage
