package limits

import (
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/budget"
)

// ClientMemory returns the limit on the memory that all Accounts may use, in bytes.
func (l *Limits) ClientMemory() int64 { return l.maxClientBytes }

// A Share says up to which use of the client memory a kind of request is admitted. Its value is the
// number of units that must remain free for more important requests. A unit is 1/32 of the client
// memory, up to 8 MiB.
type Share int64

// The shares, in order of increasing priority.
//
// ShareCostly includes the requests with many cookies. Those with more than 500 also have a common
// limit, of about 45,000 cookies for each 128 MiB of memory, beyond which they get 503.
const (
	ShareUnguarded  Share = 8
	ShareCostly     Share = 7 // possibly guarded requests that are unusually large or that wait
	ShareExecution  Share = 6 // guarded requests that may be forwarded
	ShareConnection Share = 4
	ShareGuarded    Share = 0
)

func (l *Limits) unit() int64 { return min(l.maxClientBytes/32, 8<<20) }

// limit returns the client memory, in bytes, up to which share is admitted.
func (l *Limits) limit(share Share) int64 { return l.maxClientBytes - int64(share)*l.unit() }

func (s Share) patience() time.Duration {
	if s <= ShareExecution {
		return urgentPatience
	}
	return longPatience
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
// closes idle connections and disconnects stalled clients. In a flood, a very short stall is
// enough; see Limits.reclaim. An Account is safe for concurrent use.
type Account struct {
	// Reading and Writing measure how long the proxy has been waiting for the client. Idle does the
	// same for a connection that has no request.
	Reading, Writing, Idle Stall
	// KeepAlive means that the account is a connection that has served a request.
	KeepAlive atomic.Bool

	limits    *Limits
	buffered  atomic.Int64 // bytes in the account's reservations
	unguarded atomic.Bool  // see GrowUnguarded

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
	a.limits = l
	a.client = client
	a.index = len(l.accounts)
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
	l.accounts[last] = nil
	l.accounts = l.accounts[:last]
	a.client = nil
}

// Grow adds n bytes if the total then stays within share, if necessary by disconnecting stalled
// clients. It reports whether it did.
func (a *Account) Grow(n int64, share Share) bool {
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	if !a.limits.ensureCapacity(n, share) {
		a.limits.warn(exhausted)
		return false
	}
	a.add(n)
	return true
}

// GrowUnguarded is like Grow with ShareUnguarded, for a request that will be forwarded unguarded.
// Such a request cannot take the memory that guarded requests need, so its client is then allowed
// to be slow; see Account.stall.
func (a *Account) GrowUnguarded(n int64) bool {
	ok := a.Grow(n, ShareUnguarded)
	a.unguarded.Store(ok)
	return ok
}

// TryGrow is like GrowUnguarded, for memory that the request can do without. It fails unless
// GrowUnguarded has succeeded.
func (a *Account) TryGrow(n int64) bool {
	if !a.unguarded.Load() {
		return false
	}
	a.limits.mu.Lock()
	defer a.limits.mu.Unlock()
	ok := a.limits.ensureCapacity(n, ShareUnguarded)
	if ok {
		a.add(n)
	}
	return ok
}

// HasCapacity reports whether the current total is within share, if necessary after disconnecting
// stalled clients.
func (a *Account) HasCapacity(share Share) bool { return a.Grow(0, share) }

// Admit reports whether another concurrent request is allowed, and if so, adds n bytes for
// forwarding it. The caller must then call Limits.Done when the request finishes.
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
		l.warn(exhausted)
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

// Shrink frees n bytes.
func (a *Account) Shrink(n int64) { a.Add(-n) }

func (a *Account) add(n int64) {
	if a.client != nil {
		a.bytes += n
		a.limits.clientBytes += n
		if a.reclaimed != 0 && n < 0 {
			a.limits.byBytes.freeing = max(0, a.limits.byBytes.freeing+n)
		}
		a.limits.metrics.ClientMemory.Set(float64(a.limits.clientBytes))
	}
}

// Reserve returns an empty reservation for the bodies of the account's request.
func (a *Account) Reserve() Reservation { return Reservation{limits: a.limits, account: a} }

// ensureCapacity reports whether n more bytes fit within share. It does not wait for disconnected
// clients to free their memory, so the total may briefly exceed the share by up to a quarter. l.mu
// must be held.
func (l *Limits) ensureCapacity(n int64, share Share) bool {
	limit := l.limit(share)
	excess := l.clientBytes + n - limit
	tolerance := limit / 4
	// a connection can wait, which slows a flood to the pace of the garbage collector
	if share == ShareConnection {
		tolerance = limit / 32
	}
	if excess > 0 {
		reclaimed := l.reclaim(&l.byBytes, excess, share.patience())
		if !reclaimed || excess > tolerance {
			return false
		}
	}
	// Always try to free the memory that is shared with bodies, but reject only unguarded requests
	// if that fails.
	if !l.borrow(n, share) && share == ShareUnguarded {
		return false
	}
	bodies := l.bodyLimit(0)
	clientsNearLimit := l.clientBytes > l.limit(ShareUnguarded)/5*4
	bodiesSqueezed := bodies < int64(l.config.MaxBufferedBytes) && l.reserved > bodies/5*4
	if clientsNearLimit || bodiesSqueezed {
		l.warn(nearlyExhausted)
	}
	return true
}

// borrow reports whether the bodies leave room for n more bytes of client memory, if necessary
// after disconnecting stalled clients. l.mu must be held.
func (l *Limits) borrow(n int64, share Share) bool {
	excess := min(l.reserved, int64(l.config.MaxBufferedBytes)) - l.bodyLimit(n)
	return excess <= 0 || l.reclaim(&l.byBuffers, excess, longPatience) ||
		l.reclaim(&l.byBytes, excess, share.patience())
}

// The log messages about client memory. New requests get 503 once it is exhausted.
const (
	nearlyExhausted = "client memory is nearly exhausted"
	exhausted       = "client memory exhausted"
)

// warn logs the use of memory, and suggests the size of a container in which the current clients
// and bodies would use half of the share of unguarded requests, which is at least three quarters.
// l.mu must be held.
func (l *Limits) warn(message string) {
	if entry := l.log.Check(zap.WarnLevel, message); entry != nil {
		enough := budget.ContainerFor(2 * (l.clientBytes + l.reserved) / 3 * 4)
		entry.Write(zap.Int64("client_memory_bytes", l.clientBytes), zap.Int64("buffered_bytes", l.reserved),
			zap.String("hint", fmt.Sprintf("once it is exhausted, unguarded requests get 503 first; a container of %d MiB (GOMEMLIMIT=%.0fMiB) has room for twice the current load, or add instances",
				enough>>20, float64(enough>>20)*budget.ContainerRatio)))
	}
}
