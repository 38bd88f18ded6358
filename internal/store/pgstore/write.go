package pgstore

import "idemproxy/internal/store/driver"

// A writeKind selects the statement that performs a Swap. A transaction runs them in this order.
//
// This order prevents deadlocks. Only inserts wait for other transactions, and they come first and
// are sorted by ID. A transaction that is past its inserts no longer waits for anything.
type writeKind int

const (
	readOnly writeKind = iota
	insert
	update
	remove
)

// A write is what a Swap changes in a row, if that row has the expected version.
type write struct {
	kind           writeKind
	expected, next driver.Version
	lease, ttl     int64  // milliseconds; in an update, 0 keeps the stored time
	data           []byte // in an update, nil keeps the stored data
}

// newWrite returns the write for a Swap.
func newWrite(id driver.ID, expected driver.Version, next driver.Entry) write {
	current := &driver.Stored{State: expected.State, Token: expected.Token, Expiry: 1}
	updated, change := current.Swap(0, expected, next)
	w := write{expected: expected, next: driver.Version{Token: updated.Token, State: updated.State}, data: next.Data}
	switch {
	case change == driver.Removed:
		w.kind = remove
	case expected == (driver.Version{}):
		w.kind = insert
		w.lease = updated.LeaseEnd
		w.ttl = updated.Expiry
	default:
		w.kind = update
		w.lease = driver.Millis(next.Lease)
		w.ttl = driver.Millis(next.TTL)
	}

	// No listing returns an internal entry, such as a response part. The mark of a success keeps it
	// out of the indexes of failures and errors.
	if !driver.IsListed(id) {
		next.Mark = driver.Success
	}
	if updated.State == driver.Recorded {
		w.lease = markAsLease(next.EffectiveMark(), w.ttl)
	}
	return w
}

// markAsLease returns the lease that encodes a record's mark. A record needs no lease, so the
// distance between its row's two times holds the mark; see isSuccess and isDecline.
func markAsLease(mark driver.Mark, ttl int64) (lease int64) {
	switch mark {
	case driver.Success:
		return ttl
	case driver.Decline:
		return ttl + 1
	default:
		return -1 // has ended; 0 would keep the stored lease, and with it an earlier mark
	}
}
