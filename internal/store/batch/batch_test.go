package batch_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/batch"
)

// A server is a fake store with a fixed latency. The tests run on a fake clock.
type server struct {
	connect, latency time.Duration

	mu                                sync.Mutex
	roundTrips, inFlight, maxInFlight int
	largest                           int
}

func (s *server) send(_ context.Context, take func() []*atomic.Int32) {
	time.Sleep(s.connect)
	calls := take()
	s.mu.Lock()
	s.roundTrips, s.inFlight = s.roundTrips+1, s.inFlight+1
	s.maxInFlight, s.largest = max(s.maxInFlight, s.inFlight), max(s.largest, len(calls))
	s.mu.Unlock()
	time.Sleep(s.latency)
	for _, executions := range calls {
		executions.Add(1)
	}
	s.mu.Lock()
	s.inFlight--
	s.mu.Unlock()
}

// load makes 50 calls from each of the given number of clients and returns their mean duration.
func load(t *testing.T, b *batch.Batcher[*atomic.Int32], clients int) time.Duration {
	const calls = 50
	var total atomic.Int64
	var group sync.WaitGroup
	for i := range clients {
		group.Go(func() {
			for j := range calls {
				time.Sleep(time.Duration((i*31+j*17)%100) * 20 * time.Microsecond)
				executions, start := new(atomic.Int32), time.Now()
				if err := b.Do(t.Context(), executions); err != nil || executions.Load() != 1 {
					t.Errorf("got %v after %d executions, want 1", err, executions.Load())
				}
				total.Add(int64(time.Since(start)))
			}
		})
	}
	group.Wait()
	return time.Duration(total.Load() / int64(clients*calls))
}

func TestLoneCallIsNotDelayed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := &server{latency: 100 * time.Microsecond}
		if mean := load(t, batch.New(10, time.Second, s.send), 1); mean != s.latency {
			t.Errorf("calls took %v, want %v", mean, s.latency)
		}
	})
}

func TestAdaptsToLatency(t *testing.T) {
	for _, latency := range []time.Duration{5 * time.Millisecond, 30 * time.Millisecond, 200 * time.Millisecond} {
		inBubble(t, func(t *testing.T) {
			s := &server{latency: latency}
			mean := load(t, batch.New(10, time.Second, s.send), 512)
			if mean > latency*5/4 || s.maxInFlight > 10 || s.largest > batch.MaxSize || s.roundTrips > 512*50/10 {
				t.Errorf("latency %v: calls took %v in %d round trips, with up to %d in flight and %d calls each",
					latency, mean, s.roundTrips, s.maxInFlight, s.largest)
			}
		})
	}
}

func TestTimeout(t *testing.T) {
	for name, tc := range map[string]struct {
		server  *server
		timeout time.Duration
		sent    bool
	}{
		"while connecting":     {&server{connect: time.Second}, time.Millisecond, false},
		"too little time left": {&server{connect: 40 * time.Second}, time.Minute, false},
		"after sending":        {&server{latency: time.Second}, time.Millisecond, true},
	} {
		inBubble(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
			defer cancel()
			executions := new(atomic.Int32)
			err := batch.New(1, time.Minute, tc.server.send).Do(ctx, executions)
			time.Sleep(time.Minute)
			if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, batch.ErrNotSent) == tc.sent || (executions.Load() == 1) != tc.sent {
				t.Errorf("%s: got %v and %d executions", name, err, executions.Load())
			}
		})
	}
}

// Stalled round trips delay other calls only if they use up the limit.
func TestStalledRoundTrips(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := batch.New(4, time.Second, func(ctx context.Context, take func() []bool) {
			if stalls := take(); len(stalls) > 0 && stalls[0] {
				<-ctx.Done()
			}
		})
		for range 3 {
			go b.Do(t.Context(), true)
			time.Sleep(10 * time.Millisecond)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if err := b.Do(ctx, false); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
	})
}

// inBubble runs test with a fake clock, and fails if a worker outlives its lifetime.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute)
		test(t)
	})
}

// A round trip on the caller's goroutine counts toward the limit, and queued calls follow it.
func TestNoCallRunsAloneAfterATimeout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := batch.New(2, time.Second, new(server).send)
		if !b.TryAlone(func() { time.Sleep(time.Second) }) || b.TryAlone(func() {}) {
			t.Fatal("want only the first call to run alone")
		}
		if load(t, b, 1); !b.TryAlone(func() {}) {
			t.Error("calls don't run alone although the server has recovered")
		}
	})
}

func TestTryAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b, executions := batch.New(1, time.Second, (&server{}).send), new(atomic.Int32)
		ran := b.TryAlone(func() {
			if b.TryAlone(func() {}) {
				t.Error("a second round trip exceeded the limit")
			}
			for range 2 {
				go func() { _ = b.Do(t.Context(), executions) }()
			}
			if synctest.Wait(); b.Len() != 2 {
				t.Errorf("%d calls are queued, want 2", b.Len())
			}
		})
		if synctest.Wait(); !ran || executions.Load() != 2 {
			t.Errorf("TryAlone returned %v, and %d queued calls were sent; want true and 2", ran, executions.Load())
		}
		if b.TryAlone(func() {}) {
			t.Error("a call ran alone although calls are arriving together")
		}
	})
}

func TestSharedTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		timeout := batch.Timeout{Duration: time.Second}
		for range 100 {
			ctx, cancel := timeout.Apply(context.Background())
			if end, _ := ctx.Deadline(); ctx.Err() != nil || time.Until(end) < 990*time.Millisecond || time.Until(end) > time.Second {
				t.Fatalf("the context has the error %v and %v left, want 99%% to 100%% of a second", ctx.Err(), time.Until(end))
			}
			cancel() // must not affect the next call
			time.Sleep(3 * time.Millisecond)
		}
		parent, cancelParent := context.WithCancel(t.Context())
		ctx, cancel := timeout.Apply(parent)
		defer cancel()
		if cancelParent(); ctx.Err() == nil {
			t.Error("the context outlived its parent")
		}
	})
}

func TestStalledStoreIsRarelyPolled(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := &server{latency: time.Second}
		b := batch.New(10, time.Minute, s.send)
		var polls atomic.Int64
		b.Connections = func() int {
			polls.Add(1)
			return 2
		}
		var calls sync.WaitGroup
		for range 3 { // the third waits for a connection
			calls.Go(func() { _ = b.Do(t.Context(), new(atomic.Int32)) })
			synctest.Wait()
		}
		calls.Wait()
		if n := polls.Load(); n > 100 {
			t.Errorf("the connections were counted %d times in a stall of %v, want at most 100", n, s.latency)
		}
	})
}
