package dedup

// Crash stops renewing the claim without ending it, as if its instance had crashed.
func (c *Claim) Crash() { c.stopRenewing() }

// SetRollbackCapacity limits the number of pending rollbacks.
func (l *Ledger) SetRollbackCapacity(n int) { l.rollbacks.capacity = n }
