// Package driver defines the interface that stores implement, and the helpers that they share.
package driver

import (
	"context"
	"errors"
	"time"
)

// Errors of a Store, alone or wrapped.
var (
	// ErrFull: the store works, and has no room for another ID.
	ErrFull = errors.New("store is full")
	// ErrUnreadable: what lies under the ID is no entry of this version of the program.
	ErrUnreadable = errors.New("stored entry is unreadable")
	// ErrClosed: this process has closed the store.
	ErrClosed = errors.New("store is closed")
	// ErrCursor: a listing was to go on from something that is no cursor of this store.
	ErrCursor = errors.New("not a cursor of this store")
	// ErrUnsafe: the store's server may lose what it has acknowledged, and that is forbidden.
	ErrUnsafe = errors.New("store may lose claims")
	// ErrNotApplied, wrapped beside another error, proves that nothing was changed.
	ErrNotApplied = errors.New("not applied")
)

// A Store keeps entries for a time. It decides nothing: the life of a key is Ledger's.
//
// All methods may be called at the same time, and obey the deadline of their context. Bytes
// that go into a store or come out of it are shared: nobody changes them.
type Store interface {
	// Swap puts next in the place of what somebody saw under an ID, in one atomic step and
	// one round trip. If something else is there, it changes nothing and returns that. If that
	// is next itself (same token, same state), an earlier attempt has done it, and swapped is
	// true; a removal has been done where nothing is left.
	//
	// A full store refuses new IDs (ErrFull) and takes every change of what is there.
	// ErrNotApplied proves that nothing was changed. After any other error the change may have
	// happened, or may still happen.
	Swap(ctx context.Context, id ID, seen Version, next Entry) (found Entry, swapped bool, err error)

	// Get returns the entry under an ID; its State is Free if there is none.
	Get(ctx context.Context, id ID) (Entry, error)

	// List returns a page of the entries in one state (Free: in all), and the cursor of the next
	// page, which is empty after the last one. A page looks at about limit entries and may be
	// empty. What is there all the while is in one of the pages, or in two. List leaves out IDs
	// that begin with a dot, and Data above MaxListedData: Get has it.
	List(ctx context.Context, only State, cursor string, limit int) (entries []Entry, next string, err error)

	// Close frees what the store holds in this process. Calls after it fail with ErrClosed.
	Close() error
}

// A Checker is a store that knows more of its server than Swap shows, such as whether it
// evicts entries. An error means that the store can't be relied on.
type Checker interface {
	Check(ctx context.Context) (warnings []string, err error)
}

// MaxListedData is the most bytes of Data that List returns with an entry.
const MaxListedData = 64 << 10

// An Entry is what lies under an ID. In what is given to Swap, zero fields stay as they were,
// and a zero Entry removes.
type Entry struct {
	ID    ID // set by the store
	State State
	// Token is the holder's. Whoever changes what is not its own claim sets a new one, unless
	// it only renews the lease.
	Token Token
	// Lease and TTL count from now, by the store's clock. In what a store returns they are what
	// is left, and Lease is 0 but for a claim. No entry expires before its lease.
	Lease, TTL time.Duration
	Data       []byte // a Record's bytes, but for IDs that begin with a dot
	Size       int    // set by the store: of Data as it is kept
}

// State is what an entry says of its operation.
type State byte

// States of an entry.
const (
	Free     State = iota // there is no entry
	Claimed               // a request runs
	Unknown               // it has ended, or its lease has, and nobody knows how
	Recorded              // its response is in Data
)

// A Version is what somebody saw under an ID: whose entry, in which state. The zero Version
// is a free ID. A claim whose lease has ended is Claimed to its holder and Unknown to
// everybody else: stores return it as Unknown, and match it with either.
type Version struct {
	Token Token
	State State
}

// Version is what this entry is to a later Swap.
func (e Entry) Version() Version { return Version{e.Token, e.State} }
