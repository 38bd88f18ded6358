package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/upstream"
)

// A pause keeps new requests from the upstream, as while that restarts.
type pause struct {
	context.Context // ends with it
	began           time.Time
	limit           time.Duration
	end             func()
}

// Pause begins a pause, and returns when all requests that were sent on have ended. It fails if that
// takes more than half of limit, or if ctx ends before. The pause ends by end, by Resume, or after limit.
func (p *Proxy) Pause(ctx context.Context, limit time.Duration, by string) (end func(), err error) {
	during, cancel := context.WithCancel(context.Background())
	began := &pause{Context: during, began: time.Now(), limit: limit}
	began.end = sync.OnceFunc(func() {
		p.upstream.Close() // a connection that was kept over a restart may be dead
		p.pause.CompareAndSwap(began, nil)
		cancel()
	})
	if !p.pause.CompareAndSwap(nil, began) {
		cancel()
		return nil, errors.New("there is a pause already")
	}
	p.options.Log.Info("a pause begins: new requests wait", zap.Duration("for", limit), zap.String("by", by))
	context.AfterFunc(during, func() { p.options.Log.Info("the pause has ended") })
	time.AfterFunc(limit, began.end)
	ctx, stop := context.WithTimeout(ctx, limit/2)
	defer stop()
	if !p.sentOn.wait(ctx) {
		began.end()
		return nil, fmt.Errorf("%d of the running requests did not end within %v, half of the time of the pause", p.sentOn.Load(), limit/2)
	}
	p.upstream.Close()
	if during.Err() != nil {
		return nil, errors.New("the pause was ended before it had begun")
	}
	return began.end, nil
}

// Resume waits until the upstream responds, and then ends the pause; see Upstream.Await.
func (p *Proxy) Resume(path string) error {
	during := p.pause.Load()
	if during == nil {
		return errors.New("there is no pause; if there was one, it was too short, and requests may have failed")
	}
	if err := p.upstream.WaitReady(during, path); err != nil {
		return fmt.Errorf("the service did not respond before the pause ended: %w", upstream.RedactError(err))
	}
	during.end()
	return nil
}

// enter lets a request go on to the upstream, once. It returns the pause that is in the way, if there is one.
func (p *Proxy) enter(w *responseWriter) *pause {
	if w.sentOn != nil {
		return nil
	}
	p.sentOn.Add(1) // before it looks, so that Pause can't miss it
	if during := p.pause.Load(); during != nil {
		p.sentOn.Add(-1)
		return during
	}
	w.sentOn = &p.sentOn
	return nil
}

// enterLater is enter after a pause. It reports false if the client leaves, or there is no room to wait with
// what the request has in memory, which is nil while its body is unread.
func (p *Proxy) enterLater(w *responseWriter, r *http.Request, memory *limits.Reservation) bool {
	during := p.enter(w)
	switch {
	case during == nil:
		return true
	case memory == nil:
		readAhead(r)
	default:
		end := memory.BeginWaiting()
		if end == nil {
			return false
		}
		defer end()
	}
	for ; during != nil; during = p.enter(w) {
		select {
		case <-during.Done():
		case <-w.client.Done():
			return false
		}
	}
	return true
}

// decideDuringPause holds a guarded request back during a pause, unless it is a
// duplicate, which does not need the upstream. It returns false once the request has
// entered and may claim its key.
func (p *Proxy) decideDuringPause(x exchange, o *outcome, op dedup.Operation, memory *limits.Reservation) (dedup.Decision, bool) {
	for p.enter(x.w) != nil {
		if d, ok := p.ledger.Peek(context.Background(), x.route.rule, op); ok {
			return d, true
		}
		if !p.awaitResume(x, o, op, memory) {
			return dedup.Decision{Operation: op, Rejection: overloaded()}, true
		}
	}
	return dedup.Decision{}, false
}

// awaitResume waits for the pause to end, but for at most a third of op's TTL, so that
// the caller cannot miss a record that another instance writes meanwhile. It returns
// false if the client disconnects or too many requests are waiting.
func (p *Proxy) awaitResume(x exchange, o *outcome, op dedup.Operation, memory *limits.Reservation) bool {
	during := p.pause.Load()
	if during == nil {
		return true
	}
	end := memory.BeginWaiting()
	if end == nil {
		return false
	}
	defer end()
	began := time.Now()
	select {
	case <-during.Done():
	case <-time.After(op.TTL / 3):
	case <-x.r.Context().Done():
	}
	o.waited += time.Since(began)
	return x.r.Context().Err() == nil
}

// readAhead reads a small body: before its end net/http doesn't notice that a client leaves, and who
// sends a form again and again in a pause means it once.
func readAhead(r *http.Request) {
	if 0 < r.ContentLength && r.ContentLength <= smallForm {
		ahead := bufio.NewReaderSize(r.Body, int(r.ContentLength)+1)
		_, _ = ahead.Peek(int(r.ContentLength) + 1) // whoever reads the body gets the error
		r.Body = replacedBody{ahead, r.Body}
	}
}
