// Package task tracks running work so that a shutdown or a pause can wait for it. The package also
// recovers from panics in that work, and has small helpers for goroutines.
package task

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
)

// A Group runs tasks in the background, such as retries of a failed store write.
// It is safe for concurrent use.
type Group struct {
	log     *zap.Logger
	ctx     context.Context
	cancel  context.CancelFunc
	running Counter
}

// NewGroup returns a Group that reports panics in its tasks to the given logger.
func NewGroup(log *zap.Logger) *Group {
	ctx, cancel := context.WithCancel(context.Background())
	return &Group{log: log, ctx: ctx, cancel: cancel}
}

// Go runs f in a new goroutine, with a context that Cancel and Shutdown cancel. A panic in f is
// logged and does not crash the process.
func (g *Group) Go(f func(context.Context)) {
	g.running.Add(1)
	go func() {
		defer g.running.Add(-1)
		defer Recover(g.log)
		f(g.ctx)
	}()
}

// Wait blocks until all tasks have returned or ctx is done.
func (g *Group) Wait(ctx context.Context) { g.running.Wait(ctx) }

// Cancel cancels the context of all tasks, including those that start later.
func (g *Group) Cancel() { g.cancel() }

// Shutdown waits until all tasks have returned or ctx is done. It then cancels the remaining tasks
// and gives them one second to log their unfinished work.
func (g *Group) Shutdown(ctx context.Context) {
	g.Wait(ctx)
	g.cancel()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	g.Wait(ctx)
}

// A Counter counts operations in progress. Unlike a sync.WaitGroup, it may be incremented during
// Wait, and Wait can be canceled.
type Counter struct{ atomic.Int64 }

// Wait blocks until the count is zero or ctx is done and reports whether the count reached zero.
func (c *Counter) Wait(ctx context.Context) bool {
	for c.Load() > 0 {
		if !Sleep(ctx, 5*time.Millisecond) { // poll, as http.Server.Shutdown does
			return false
		}
	}
	return true
}

// Sleep waits for the duration d and returns true. If ctx is done first, it returns false
// immediately.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// Signal sends v on c, unless that would block. With a capacity of one, c then wakes the goroutine
// that waits on it, or else the next one to wait.
func Signal[T any](c chan<- T, v T) {
	select {
	case c <- v:
	default:
	}
}

// Recover stops a panic and logs it. It must be called directly by a defer statement.
func Recover(log *zap.Logger) {
	if value := recover(); value != nil {
		LogPanic(log, value)
	}
}

// LogPanic logs a recovered panic with its stack trace. It must be called from the deferred
// function, while the panicking stack is still available. A panic value may contain client data, so
// LogPanic logs only the value's type, except for runtime errors.
func LogPanic(log *zap.Logger, value any) {
	description := fmt.Sprintf("%T", value)
	if err, _ := value.(error); err != nil {
		if known, ok := errors.AsType[runtime.Error](err); ok {
			description = known.Error()
		}
	}
	log.WithOptions(zap.AddStacktrace(zap.ErrorLevel)).Error("recovered from panic", zap.String("panic", description))
}
