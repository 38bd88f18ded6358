package metrics

import (
	"sync"
	"sync/atomic"
)

// A lazy creates a metric when it is first needed. Unlike sync.OnceValue, it reports whether that
// has happened, so that reading the totals creates no series. It is safe for concurrent use.
type lazy[T any] struct {
	get     func() T
	created atomic.Bool
}

func newLazy[T any](create func() T) *lazy[T] {
	l := new(lazy[T])
	l.get = sync.OnceValue(func() T {
		l.created.Store(true)
		return create()
	})
	return l
}
