package dedup

import (
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// LostResponse returns the record of a request that an operator found to be executed, but whose
// response is lost. Retries are rejected with response_not_stored.
func LostResponse(now time.Time) *Record {
	// The status is a placeholder, because a record without one is read as a claim.
	return &Record{Time: now, Status: 200, NotStored: true, Cause: causeLost}
}

// RestoredEntry returns an entry, without ID and TTL, for a completed or unknown key that the store has
// forgotten. r holds what the log says about the request, and op its retention. The entry has no fingerprint or
// replay scope to compare a retry with, so it rejects every request and is never replayed or reconciled.
func RestoredEntry(r Record, state KeyState, op policy.Operation) driver.Entry {
	r.Cause, r.hold, r.ttl = causeRestored, op.UnknownTTL, op.UndeliveredTTL
	if state == KeyCompleted {
		r = Record{Route: r.Route, Time: r.Time, Cause: causeRestored, Status: 200, NotStored: true} // see LostResponse
	}
	return driver.Entry{State: state.EntryState(), Token: driver.NewToken(), Data: r.Encode()}
}

// KnownStatus returns the status code of the response, or 0 if it is not known.
func (r *Record) KnownStatus() int {
	if placeholder := r.Cause == causeLost || r.Cause == causeRestored; placeholder && r.NotStored {
		return 0
	}
	return r.Status
}
