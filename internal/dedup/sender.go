package dedup

import (
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
)

// A mismatch says how a request's sender differs from that of a record, and what a retry must do.
// It completes a sentence that begins with "This idempotency key was used".
type mismatch string

const (
	sameSender       mismatch = ""
	otherHost        mismatch = "on another host. Send a retry to the original host."
	otherCredentials mismatch = "with different credentials. Send a retry with the original credentials."
	otherAudience    mismatch = "with a token for another audience. Send a retry with a token for the original audience."
	otherHeaders     mismatch = "with a different API key or user header. Send a retry with the original one."
	otherCookies     mismatch = "with a different login cookie. Send a retry with the original cookie."
)

// compareSender returns sameSender if op may see the response to r's request.
func (r *Record) compareSender(op *policy.Operation) mismatch {
	first, retry := r.Sender, op.Sender
	conflicts := func(a, b uint64) bool { return a != 0 && b != 0 && a != b }
	// If the first request had no login, any will do, because its response may have started one.
	lacks := func(first, retry uint64) bool { return first != 0 && retry != first }

	switch {
	case conflicts(first.Host, retry.Host):
		return otherHost
	case conflicts(first.Audience, retry.Audience):
		return otherAudience
	case op.ReplayScope == policy.ReplayScope{}: // the rule compares no credentials
		return sameSender
	case op.ReplayScope != r.ReplayScope:
		return otherCredentials
	case lacks(first.Headers, retry.Headers):
		return otherHeaders
	case lacks(first.Cookies, retry.Cookies):
		return otherCookies
	default:
		return sameSender
	}
}

func (m mismatch) rejection() *rejection.Rejection {
	return rejection.New(rejection.ReplayScope, "This idempotency key was used %s The request was not forwarded. Use a new key, such as a random UUID, only for a new operation.", string(m))
}
