package batch

import (
	"context"
	"sync/atomic"
	"time"
)

// A Timeout limits the duration of calls. Calls that start at about the same time share one
// context, and thus one timer. It is safe for concurrent use.
type Timeout struct {
	Duration time.Duration
	latest   atomic.Pointer[context.Context]
}

// Apply is like context.WithTimeout. If parent cannot be canceled, the result lacks its values, may
// expire up to 1% early, and is not ended by the CancelFunc.
func (t *Timeout) Apply(parent context.Context) (context.Context, context.CancelFunc) {
	if parent.Done() != nil {
		return context.WithTimeout(parent, t.Duration)
	}
	if ctx := t.latest.Load(); ctx != nil {
		if end, _ := (*ctx).Deadline(); time.Until(end) > t.Duration-t.Duration/100 {
			return *ctx, func() {}
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), t.Duration) //nolint:gosec // the context is shared, and its deadline frees it
	_ = cancel
	t.latest.Store(&ctx)
	return ctx, func() {}
}
