package dedup

// A Cause says why an outcome is unknown or a response was not stored. Its value is stored and
// shown to operators. Callers define their own causes for responses that were not stored.
type Cause string

// Causes of unknown outcomes.
const (
	// CauseTimeout means that the request was forwarded but timed out before a complete response
	// arrived.
	CauseTimeout Cause = "timeout"
	// CauseReset means that the upstream reset the connection before sending response headers.
	CauseReset Cause = "reset"
	// CauseConnection means that the response was malformed or that the connection failed for a
	// reason other than a timeout or reset.
	CauseConnection Cause = "connection"
	// CauseGateway means that the response status is listed in unknown_statuses.
	CauseGateway Cause = "gateway"
	// CauseBody means that the response headers arrived but the body was truncated.
	CauseBody Cause = "body"
	// CauseStore means that the upstream responded but the response was never recorded.
	CauseStore Cause = "store"
	// CauseCrash means that a claim's lease expired before the claim was completed, typically
	// because its instance crashed. It is never stored: such an unknown outcome has no cause.
	CauseCrash Cause = "crash"
)

// UnknownCauses returns all causes of unknown outcomes.
func UnknownCauses() []Cause {
	return []Cause{CauseTimeout, CauseReset, CauseConnection, CauseGateway, CauseBody, CauseStore, CauseCrash}
}
