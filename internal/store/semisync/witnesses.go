package semisync

import (
	"fmt"
	"math"
	"time"
)

// A replica that stops or restarts closes its connection. One that falls silent instead has either
// died with its machine, or a partition has cut the master off, and Sentinel is about to promote
// that replica. Only the Sentinels can tell which. If half of them still hear from the master, the
// others lack the majority that a failover needs.

const (
	// trustTime is how recently before a silence the Sentinels must have vouched for the master.
	// Otherwise, an ACL, a firewall, or a fault of their own prevents it, and they aren't awaited.
	trustTime = 2 * time.Minute
	// meetTime is how long a Sentinel needs to find the others after its start or a reset. They
	// announce themselves every two seconds.
	meetTime = 5 * time.Second
)

// A Testimony is what one Sentinel says about its master.
type Testimony struct {
	Sentinel string    // its ID, because several Sentinels can share an address
	Master   string    // the master's run ID, or "" if the Sentinel has yet to learn it
	HeardAt  time.Time // when the master last answered it
	ResetAt  time.Time // when it began to monitor that master
	Count    int       // the number of Sentinels that it knows, including itself
	Peers    []string  // the addresses of the others, except those that it considers down
	Quorum   int
}

// witnesses holds the latest testimony of each Sentinel, by its ID.
type witnesses map[string]Testimony

// hear records t. silentSince is when the replicas fell silent, or zero.
//
// A Sentinel that has not met the others would vouch alone, so it can't lower their number. That
// includes one that was reset just as a partition began. A later reset is an operator's way of
// saying that the others are gone.
func (w witnesses) hear(t Testimony, silentSince time.Time) {
	// One that restarts with a new ID on the master's side of a partition would vote twice.
	_, isKnown := w[t.Sentinel]
	isNewcomer := !isKnown && len(w) > 0 && !silentSince.IsZero()
	if isNewcomer && 2*t.Count <= w.sentinels() {
		return
	}

	mayLackPeers := t.HeardAt.Sub(t.ResetAt) < meetTime || t.ResetAt.Sub(silentSince).Abs() < meetTime
	if mayLackPeers && len(w) > 0 {
		t.Count = max(t.Count, w.sentinels())
	}
	w[t.Sentinel] = t
}

// sentinels returns the smallest number of Sentinels that a witness counts. Others may count stale
// ones, because a Sentinel never forgets a peer that has come back with a new ID and address.
func (w witnesses) sentinels() int {
	least := math.MaxInt
	for _, one := range w {
		least = min(least, one.Count)
	}
	return least
}

// vouchSince reports whether at least half of the Sentinels have heard from the master after t.
func (w witnesses) vouchSince(t time.Time) bool {
	votes := 0
	for _, one := range w {
		if one.HeardAt.After(t) {
			votes++
		}
	}
	return 2*votes >= w.sentinels()
}

// canVouch reports whether the Sentinels would vouch for a healthy master at time t. A single one
// doesn't count, because an operator would have no Sentinel left to reset after its loss.
func (w witnesses) canVouch(t time.Time) bool {
	return w.vouchSince(t.Add(-trustTime)) && w.sentinels() > 1
}

// weakness returns why the Sentinels can't prevent duplicates in a partition, with the remedy, or
// "" if they can.
func (w witnesses) weakness() string {
	switch sentinels := w.sentinels(); {
	case sentinels == 1:
		return "it has only one Sentinel. Run three"
	case !w.canVouch(time.Now()):
		return "fewer than half of its Sentinels can be queried. Let the proxy reach each one at the address that the others list, " +
			"and give their user +sentinel|master +sentinel|sentinels +sentinel|myid, which needs Redis 6.2"
	}
	// With a low quorum, Sentinels on the smaller side begin a failover, and finish it as soon as
	// the partition heals. Their replica then lacks the keys that were accepted meanwhile.
	for _, one := range w {
		if majority := w.sentinels()/2 + 1; one.Quorum < majority {
			return fmt.Sprintf("a Sentinel's quorum is below a majority. Set it to %d on each one", majority)
		}
	}
	return ""
}
