package backlog

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

const (
	ms  = time.Millisecond
	sec = time.Second
)

// A service is a pool of workers behind a queue, which rejects a request if the queue is full.
type service struct {
	workers, queue int
	work           time.Duration // for which a request occupies its worker
	answersAt      float64       // the part of work after which the response is sent; 0 means 1
	jitter         float64       // the part by which the work varies
	errorRate      float64       // the part of the requests that is rejected at random
	errorsAfter    time.Duration // when those rejections begin
}

// A phase is a period with a constant average rate of new keys.
type phase struct {
	length time.Duration
	load   float64 // as a multiple of the service's capacity
}

// A trial sends traffic through the Limiters of some instances to a service, in virtual time.
type trial struct {
	service
	instances int
	phases    []phase
	even      bool // the keys arrive at equal intervals instead of randomly
	seed      uint64
}

// An outcome counts what has become of the keys of a trial.
type outcome struct {
	keys, lost  int
	gaveUp      int // after fixedWait, with a free key
	longestWait time.Duration
}

func (o outcome) lostPercent() float64 { return 100 * float64(o.lost) / float64(o.keys) }

// A model is the state of a running trial.
type model struct {
	trial
	mu      sync.Mutex
	began   time.Time
	random  *rand.Rand
	freeAt  []time.Time // for each worker
	leaving []time.Time // for each request that the service has accepted
	outcome
}

func (tr trial) run(t *testing.T) outcome {
	t.Helper()
	m := &model{trial: tr, random: rand.New(rand.NewPCG(tr.seed, 1)), freeAt: make([]time.Time, tr.workers)}
	synctest.Test(t, func(*testing.T) {
		m.began = time.Now()
		limiters := make([]*Limiter, max(1, tr.instances))
		for i := range limiters {
			limiters[i] = NewLimiter(func(_, _ Limit) {})
		}
		arrivals := rand.New(rand.NewPCG(tr.seed, 0))
		var clients sync.WaitGroup
		for _, p := range tr.phases {
			interval := float64(tr.work) / float64(tr.workers) / p.load
			for end := time.Now().Add(p.length); time.Now().Before(end); {
				l := limiters[arrivals.IntN(len(limiters))]
				clients.Go(func() { m.pay(l) })
				gap := interval
				if !tr.even {
					gap *= arrivals.ExpFloat64()
				}
				time.Sleep(time.Duration(gap))
			}
		}
		clients.Wait()
		time.Sleep(time.Minute) // for the remaining timers
	})
	return m.outcome
}

func (m *model) pay(l *Limiter) {
	arrived := time.Now()
	slot, deadline := l.Join(new(Delay), anySource)
	if !slot.HasBegun() {
		select {
		case <-slot.Begun():
		case <-time.After(time.Until(deadline)):
		}
	}
	hasTurn := slot.HasBegun()

	m.mu.Lock()
	m.keys++
	m.longestWait = max(m.longestWait, time.Since(arrived))
	if !hasTurn {
		m.gaveUp++
	}
	m.mu.Unlock()
	if !hasTurn {
		slot.End(NotSent)
		return
	}

	time.Sleep(ms) // for the claim
	slot.Send()
	latency, result := m.serve()
	time.Sleep(latency)
	slot.End(result)
}

func (m *model) serve() (latency time.Duration, _ Result) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.leaving = slices.DeleteFunc(m.leaving, func(at time.Time) bool { return !at.After(now) })
	isUnlucky := now.Sub(m.began) >= m.errorsAfter && m.random.Float64() < m.errorRate
	if isUnlucky || len(m.leaving) == m.workers+m.queue {
		m.lost++
		return 2 * ms, Rejected
	}

	start := slices.MinFunc(m.freeAt, time.Time.Compare)
	worker := slices.Index(m.freeAt, start)
	if start.Before(now) {
		start = now
	}
	work := float64(m.work) * (1 + m.jitter*(2*m.random.Float64()-1))
	m.freeAt[worker] = start.Add(time.Duration(work))
	m.leaving = append(m.leaving, m.freeAt[worker])
	return start.Sub(now) + time.Duration(work*cmp.Or(m.answersAt, 1)), Served
}
