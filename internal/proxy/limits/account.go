package limits

import (
	"sync/atomic"
	"time"
)

// clientMemory returns the limit on the memory for connections and requests. They get the part of the
// Go memory limit that is left by the other users, which are the buffered bodies and the store, and by
// the garbage collector, but at least a third. Without a container, they get a quarter of the machine.
func clientMemory(goLimit, machine, others int64) int64 {
	limit := max(goLimit/3, goLimit-others-max(goLimit/8, 32<<20))
	if machine > 0 && goLimit > machine {
		limit = machine / 4
	}
	return min(max(limit, 16<<20), 1<<40)
}

// ClientMemory returns the limit on the memory that all Accounts may use, in bytes.
func (l *Limits) ClientMemory() int64 { return l.maxClientBytes }

// A Share is the fraction of the client memory, in 32nds, up to which a kind of use is
// admitted. What lies above a share is kept for the uses with larger shares.
type Share int64

// The shares, in order of increasing priority.
const (
	ShareUnguarded  Share = 24
	ShareCostly     Share = 25 // possibly guarded requests that are unusually large or that wait
	ShareExecution  Share = 26 // guarded requests that may be forwarded
	ShareConnection Share = 28
	ShareGuarded    Share = 32
)

func (s Share) patience() time.Duration {
	if s >= ShareExecution {
		return urgentPatience
	}
	return patience
}

// A Client is the connection or request that an Account belongs to.
type Client interface {
	// Disconnect aborts the exchange with the client, which frees its memory soon afterward. It is
	// called on its own goroutine, possibly after Account.Close.
	Disconnect()
}

// An Account tracks the memory of one client connection or request.
//
// A limit alone would let one client lock out all others. When memory runs out, Limits therefore
// disconnects the clients that have kept the most memory waiting for the longest time. A client for
// which the proxy is not waiting is never disconnected. An Account is safe for concurrent use.
type Account struct {
	// Reading and Writing measure how long the proxy has been waiting for the client. Idle does the
	// same for a connection that has no request.
	Reading, Writing, Idle Stall

	limits   *Limits
	buffered atomic.Int64 // bytes in the account's reservations

	// The remaining fields are guarded by limits.mu.
	client    Client // nil once closed
	index     int    // position in limits.accounts
	bytes     int64
	reclaimed time.Duration // when Disconnect was called, according to clock; 0 if it was not
}

// Open starts accounting for client in a, which must be unused. The caller must call a.Close.
func (l *Limits) Open(a *Account, client Client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a.limits, a.client, a.index = l, client, len(l.accounts)
	l.accounts = append(l.accounts, a)
}

// Close frees the account's memory, except for its reservations. It is idempotent.
func (a *Account) Close() {
	l := a.limits
	l.mu.Lock()
	defer l.mu.Unlock()
	if a.client == nil {
		return
	}
	a.add(-a.bytes)
	last := len(l.accounts) - 1
	l.accounts[a.index], l.accounts[last].index = l.accounts[last], a.index
	l.accounts[last], l.accounts, a.client = nil, l.accounts[:last], nil
}

// Grow adds n bytes if the total then stays within share, if necessary by disconnecting stalled
// clients. It reports whether it did.
func (a *Account) Grow(n int64, share Share) bool {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	if !a.limits.ensureCapacity(n, share) {
		return false
	}
	a.add(n)
	return true
}

// HasCapacity reports whether the current total is within share, if necessary after disconnecting stalled clients.
func (a *Account) HasCapacity(share Share) bool { return a.Grow(0, share) }

// Admit reports whether another concurrent request is allowed, and if so, adds n bytes for forwarding
// it. The caller must then call Limits.Done when the request finishes.
//
// The memory of an execution cannot be reclaimed, so executions must leave some for connections and
// replays. A few are always admitted, so that a flood of new connections cannot lock them out.
func (a *Account) Admit(n int64) bool {
	const bytesPerGuaranteedRequest = 2 << 20
	l := a.limits
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.config.MaxConcurrent > 0 && l.requests >= l.config.MaxConcurrent {
		return false
	}
	if !l.ensureCapacity(n, ShareExecution) && int64(l.requests) >= l.maxClientBytes/bytesPerGuaranteedRequest {
		return false
	}
	l.requests++
	a.add(n)
	return true
}

// Add accounts for n bytes that are in use regardless of the limit, or frees -n bytes.
func (a *Account) Add(n int64) {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	if n > 0 && a.client != nil {
		a.limits.ensureCapacity(n, ShareConnection)
	}
	a.add(n)
}

func (a *Account) add(n int64) {
	if a.client != nil {
		a.bytes += n
		a.limits.clientBytes += n
		if a.reclaimed != 0 && n < 0 {
			a.limits.byBytes.freeing = max(0, a.limits.byBytes.freeing+n)
		}
		a.limits.metrics.ClientMemory(a.limits.clientBytes)
	}
}

// Reserve returns an empty reservation for the bodies of the account's request.
func (a *Account) Reserve() Reservation { return Reservation{limits: a.limits, account: a} }

// ensureCapacity reports whether n more bytes fit within share. It does not wait for disconnected clients
// to free their memory, so the total may briefly exceed the share by a quarter. l.mu must be held.
func (l *Limits) ensureCapacity(n int64, share Share) bool {
	limit := l.maxClientBytes / int64(ShareGuarded) * int64(share)
	excess := l.clientBytes + n - limit
	return excess <= 0 || l.reclaim(&l.byBytes, excess, share.patience()) && excess <= limit/4
}

// epoch is long enough ago for clock to be positive, even under a test's fake time.
var epoch = time.Now().Add(-100 * 365 * 24 * time.Hour)

func clock() time.Duration { return time.Since(epoch) }

// stallProgress is the number of bytes that a client must transfer to end a stall.
const stallProgress = 16 << 10

// A Stall measures the time spent waiting for a client since it last made progress. Calls to Begin
// and End must alternate. The zero value is ready to use.
type Stall struct {
	since  atomic.Int64 // start of the current wait, minus the earlier waits; 0 if not waiting
	waited time.Duration
	moved  int
}

// Begin marks the start of a wait.
func (s *Stall) Begin() { s.since.Store(int64(clock() - s.waited)) }

// End marks the end of a wait in which n bytes were transferred.
func (s *Stall) End(n int) {
	s.waited = clock() - time.Duration(s.since.Swap(0))
	if s.moved += n; s.moved >= stallProgress {
		s.waited, s.moved = 0, 0
	}
}

// Reset ends any wait, and forgets the earlier ones.
func (s *Stall) Reset() {
	s.since.Store(0)
	s.waited, s.moved = 0, 0
}

func (s *Stall) duration(now time.Duration) time.Duration {
	if since := s.since.Load(); since != 0 {
		return now - time.Duration(since)
	}
	return 0
}
