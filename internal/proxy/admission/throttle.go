package admission

import (
	"sync"
	"time"
)

const (
	// maxFailedRetries is how many retries must fail in a row before they are shared. With fewer,
	// requests would wait for seconds for a store that fails only some calls.
	maxFailedRetries = 10
	// minFailingTime is how long no retry must have succeeded. Many waiting requests fail
	// maxFailedRetries times within milliseconds, and would then miss most of the moments in which
	// a flapping store works.
	minFailingTime = time.Second
	// sharedRetryInterval is the time between two shared retries.
	sharedRetryInterval = 100 * time.Millisecond
)

// A retryThrottle keeps the load on a failing shard from growing with the number of requests that
// wait for it. While retries keep failing, it allows one per sharedRetryInterval. It doesn't apply
// to a request's first attempt.
type retryThrottle struct {
	mu          sync.Mutex
	failures    int       // in a row
	allowedAt   time.Time // of the latest retry
	succeededAt time.Time
}

// allow reports whether a request may retry now.
func (t *retryThrottle) allow() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	isShared := t.failures >= maxFailedRetries && time.Since(t.succeededAt) >= minFailingTime
	if isShared && time.Since(t.allowedAt) < sharedRetryInterval {
		return false
	}
	t.allowedAt = time.Now()
	return true
}

// record counts a retry that has failed, or resets the throttle after one that has succeeded.
func (t *retryThrottle) record(succeeded bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failures++
	if succeeded {
		t.failures = 0
		t.succeededAt = time.Now()
	}
}
