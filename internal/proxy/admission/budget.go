package admission

import (
	"sync"
	"time"
)

const (
	// maxFailedRetries is how many retries must fail in a row before they are shared. With fewer,
	// requests would wait for seconds for a store that fails only some calls.
	maxFailedRetries = 10
	// sharedRetryInterval is the time between two shared retries.
	sharedRetryInterval = 100 * time.Millisecond
)

// A retryBudget keeps the load on a failing shard from growing with the number of requests that
// wait for it. Once maxFailedRetries have failed in a row, it allows one retry per
// sharedRetryInterval until it is reset. It doesn't apply to a request's first attempt.
type retryBudget struct {
	mu       sync.Mutex
	failures int
	latest   time.Time // when the latest retry was allowed
}

// allow reports whether a request may retry now.
func (b *retryBudget) allow() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.failures >= maxFailedRetries && time.Since(b.latest) < sharedRetryInterval {
		return false
	}
	b.latest = time.Now()
	return true
}

// record counts a retry that has failed, or resets the budget after one that has succeeded.
func (b *retryBudget) record(succeeded bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failures++
	if succeeded {
		b.failures = 0
	}
}
