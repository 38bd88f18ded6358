package dedup

import "idemproxy/internal/store/driver"

// Die stops renewing the claim without ending it, as a crash of its replica does.
func (c *Claim) Die() { c.stopRenewing() }

// LiveKeysOf returns the ID of the entry that counts the live keys of an operation's scope.
func LiveKeysOf(op Operation) driver.ID { return op.QuotaID }

// BoundWithdrawals sets how many claims in doubt may wait to be withdrawn.
func (l *Ledger) BoundWithdrawals(most int) { l.rollbacks.capacity = most }
