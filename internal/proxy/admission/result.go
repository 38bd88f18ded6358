package admission

// A WaitResult says how a wait ended. Its value is the "result" label of the wait metrics.
type WaitResult string

// Results of a wait for any obstacle but Duplicate.
const (
	waitResumed WaitResult = "resumed" // the request continued
	waitGaveUp  WaitResult = "gave_up" // the request was rejected, or its client disconnected
)

// Results of a duplicate's wait for the request that holds its key.
const (
	// WaitReplayed means that the first request completed and its response was replayed.
	WaitReplayed WaitResult = "replayed"
	// WaitTookOver means that the key became free and the waiting request was executed.
	WaitTookOver WaitResult = "took_over"
	// WaitRejected means that the wait ended in a rejection. The rejection is also counted
	// separately, by reason.
	WaitRejected WaitResult = "rejected"
	// WaitTimedOut means that in_flight_wait elapsed.
	WaitTimedOut WaitResult = "timed_out"
	// WaitClientGone means that the client disconnected.
	WaitClientGone WaitResult = "client_gone"
	// WaitDrained means that shutdown_grace expired, or that the key became free during the
	// shutdown.
	WaitDrained WaitResult = "drained"
	// WaitQueueFull means that the request could not wait, because the limit on the number of
	// waiting requests or on the total size of their bodies was reached.
	WaitQueueFull WaitResult = "queue_full"
)

// WaitResults returns every obstacle, with the results that a wait for it can have.
func WaitResults() map[Obstacle][]WaitResult {
	common := []WaitResult{waitResumed, waitGaveUp}
	return map[Obstacle][]WaitResult{
		Pause: common, Upstream: common, Backlog: common, store: common, retry: common,
		Duplicate: {
			WaitReplayed, WaitTookOver, WaitRejected, WaitTimedOut, WaitClientGone, WaitDrained, WaitQueueFull,
		},
	}
}
