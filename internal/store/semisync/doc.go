// Package semisync adds semi-synchronous replication to a server that replicates asynchronously.
//
// A change waits for the replicas that keep up with their master. That matters in a planned
// failover. The promoted replica stops acknowledging, while the old master goes on accepting
// changes that it will lose. One acknowledgment would not be enough, because the other replicas
// follow the old master for a moment longer.
//
//	state of an awaited replica        what a new key gets
//	it keeps up                        goes ahead once the replica has it
//	behind for less than Patience      waits, and fails if its own deadline comes first
//	promoted                           the same, for up to SwitchTime
//	behind for longer, or gone         goes ahead without the replica, until that has caught up
//	silent for longer than Patience    the same if half of the Sentinels hear from the master (but
//	                                   no sooner than settleTime after they do), or if they can't
//	                                   vouch at all; otherwise, fails immediately
//
// The package does no I/O. A store describes each write as a [Change], and passes it to [Await].
// For the last row, it also calls [Master.CutOff].
package semisync
