package metrics

import "slices"

// Outcomes of a request: the label "outcome". Every request has exactly one.
const (
	outcomeExecuted      = "executed"
	outcomeReplayed      = "replayed"
	outcomePassedThrough = "passed_through"
	outcomeRejected      = "rejected"
	outcomeReleased      = "released"
	outcomeFailed        = "failed"
)

// StateRejected is the label "state" of a question about a key that got no reply.
const StateRejected = "rejected"

// Causes of an unknown outcome: the label "cause" of idemproxy_unknown_outcomes_total.
const (
	// CauseTimeout: the upstream was given the request and no whole response came in time.
	CauseTimeout = "timeout"
	// CauseReset: the upstream reset the connection before the response's header came.
	CauseReset = "reset"
	// CauseConnection: the connection ended otherwise, or what came was no response.
	CauseConnection = "connection"
	// CauseGateway: the response had a status of unknown_statuses.
	CauseGateway = "gateway"
	// CauseBody: the response's header came, its body did not come to its end.
	CauseBody = "body"
	// CauseStore: the upstream responded, but the response was never recorded.
	CauseStore = "store"
	// CauseLease: a claim was found whose lease had ended without a completion.
	CauseLease = "lease"
)

// Causes returns all of them.
func Causes() []string {
	return []string{CauseTimeout, CauseReset, CauseConnection, CauseGateway, CauseBody, CauseStore, CauseLease}
}

// Results of asking whether a client may have a replay: the label "result" of
// idemproxy_replay_auths_total.
const (
	ReplayAllowed     = "allowed"
	ReplayDenied      = "denied"
	ReplayUnavailable = "unavailable"
)

// ReasonReplayDenied is the reason of a replay that replay_auth refused, with a response of
// its own.
const ReasonReplayDenied = "replay_refused"

// Results of a wait for another request's response: the label "result" of
// idemproxy_waits_total.
const (
	// WaitReplayed: the response came, and was replayed.
	WaitReplayed = "replayed"
	// WaitTookOver: the key was free again, and this request was executed.
	WaitTookOver = "took_over"
	// WaitRejected: what was found in the end is a reason to refuse, counted besides.
	WaitRejected = "rejected"
	// WaitTimedOut: wait_timeout was over.
	WaitTimedOut = "timed_out"
	// WaitClientGone: the client hung up.
	WaitClientGone = "client_gone"
	// WaitDrained: the proxy stopped serving.
	WaitDrained = "drained"
	// WaitQueueFull: too many were waiting already, or with too large bodies.
	WaitQueueFull = "queue_full"
)

// Operations of a store: the label "op".
const (
	OpClaim    = "claim"
	OpRenew    = "renew"
	OpComplete = "complete"
	OpRelease  = "release"
	OpGet      = "get"
	OpList     = "list"
	OpProbe    = "ping"
	OpShared   = "shared" // a write of what all replicas share: the audit log, and live keys
	OpPurge    = "purge"  // a removal of what has expired, which only PostgreSQL needs
)

// Results of loading the configuration again: the label "result" of
// idemproxy_config_reloads_total.
const (
	// ReloadOK: what changed is in force.
	ReloadOK = "ok"
	// ReloadRejected: the new configuration is wrong, and the old one stays in force.
	ReloadRejected = "rejected"
	// ReloadUnchanged: no setting has another value.
	ReloadUnchanged = "unchanged"
)

// other is the label value of what is in none of the lists.
const other = "other"

// Reasons returns the codes of the proxy's own responses, and ReasonReplayDenied: those counted
// by idemproxy_conflicts_total, and those counted by idemproxy_rejects_total. Any other code is
// counted there as "other"; a new code needs a place here.
func Reasons() (conflicts, rejects []string) {
	conflicts = []string{"in_progress", "key_reuse", "replay_scope", "outcome_unknown", "response_not_stored"}
	rejects = []string{
		"missing_key", "invalid_key", "bad_request", "missing_identity", "invalid_identity", "invalid_token", "identity_unavailable",
		"request_too_large", "request_timeout", "store_unavailable", "record_unreadable", "replay_auth_unavailable", ReasonReplayDenied,
		"overloaded", "too_many_keys", "nested_proxy",
	}
	return conflicts, rejects
}

// forecasts returns what enforce can do with a request: the label "outcome" of
// idemproxy_would_total. Rejections stand there by their reason.
func forecasts() []string {
	conflicts, rejects := Reasons()
	return slices.Concat(
		[]string{outcomeExecuted, outcomeReplayed, outcomePassedThrough, outcomeReleased, outcomeFailed}, conflicts, rejects,
		[]string{"upstream_unreachable", "upstream_timeout", "upstream_failed"},
	)
}
