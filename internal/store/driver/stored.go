package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"
)

// A Stored is an entry as a store in this process has it. Instants are milliseconds of the
// store's clock.
type Stored struct {
	State    State
	Token    Token
	LeaseEnd int64 // of a claim
	Expiry   int64 // from here on there is no entry
	Data     []byte
}

// A Change is what a Swap does to an ID.
type Change byte

// The changes.
const (
	Conflict Change = iota // nothing: something else is there
	Repeated               // nothing: an earlier attempt has done it
	Put                    // there is another entry
	Removed                // there is none any more
)

// Swap decides a dedup.Store's Swap for an ID that has h, which is nil if it is free. It
// returns what to put there.
func (h *Stored) Swap(now int64, seen Version, next Entry) (Stored, Change) {
	if !h.Alive(now) {
		h = &Stored{}
	}
	removes := next.State == Free && next.Token == "" && next.Lease == 0 && next.TTL == 0 && next.Data == nil
	then := Stored{State: next.State, Token: cmp.Or(next.Token, seen.Token), LeaseEnd: h.LeaseEnd, Expiry: h.Expiry, Data: h.Data}
	switch {
	case removes:
		then = Stored{}
	case next.State == Free:
		then.State = seen.State
	}
	switch {
	case !h.matches(now, seen) && h.State == then.State && h.Token == then.Token:
		return Stored{}, Repeated
	case !h.matches(now, seen):
		return Stored{}, Conflict
	case removes:
		return Stored{}, Removed
	}
	if next.Lease != 0 {
		then.LeaseEnd = After(now, next.Lease)
	}
	if next.TTL != 0 {
		then.Expiry = After(now, next.TTL)
	}
	if then.State == Claimed {
		then.Expiry = max(then.Expiry, then.LeaseEnd)
	}
	if next.Data != nil {
		then.Data = next.Data
	}
	return then, Put
}

// matches reports whether the entry is what somebody saw.
func (h *Stored) matches(now int64, seen Version) bool {
	return h.Token == seen.Token && (h.State == seen.State || seen.State == Unknown && h.state(now) == Unknown)
}

// Alive reports whether there is an entry.
func (h *Stored) Alive(now int64) bool { return h != nil && now < h.Expiry }

// state is the state to those who are not the holder.
func (h *Stored) state(now int64) State {
	if h.State == Claimed && now >= h.LeaseEnd {
		return Unknown
	}
	return h.State
}

// Entry is the entry as a store returns it.
func (h *Stored) Entry(id ID, now int64) Entry {
	if !h.Alive(now) {
		return Entry{}
	}
	e := Entry{ID: id, State: h.state(now), Token: h.Token, TTL: millis(h.Expiry - now), Data: h.Data, Size: len(h.Data)}
	if e.State == Claimed {
		e.Lease = millis(h.LeaseEnd - now)
	}
	return e
}

func millis(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// After is the instant d after now.
func After(now int64, d time.Duration) int64 {
	if ms := Millis(d); ms < math.MaxInt64-now {
		return now + ms
	}
	return math.MaxInt64
}

// Millis is d in whole milliseconds, rounded up, and at least 1: the grain of every store.
func Millis(d time.Duration) int64 {
	ms := int64(d / time.Millisecond)
	if d%time.Millisecond > 0 {
		ms++
	}
	return max(ms, 1)
}

// IsListed reports whether List returns the entries of an ID.
func IsListed(id ID) bool { return !strings.HasPrefix(string(id), ".") }

// NotApplied marks err as ErrNotApplied.
func NotApplied(err error) error {
	if errors.Is(err, ErrNotApplied) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrNotApplied, err)
}

// CheckOpen is the first step of every call. It fails, with nothing changed, if the store is
// closed or ctx has ended.
func CheckOpen(ctx context.Context, closed bool) error {
	if closed {
		return NotApplied(ErrClosed)
	}
	if err := ctx.Err(); err != nil {
		return NotApplied(err)
	}
	return nil
}

// Sleep waits between two attempts. It reports false if ctx ended before.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
