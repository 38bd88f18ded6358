package dedup_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A counted store counts what it is asked. It can't read one ID.
type counted struct {
	driver.Store
	calls      atomic.Int64
	unreadable driver.ID
}

func (c *counted) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	c.calls.Add(1)
	if id == c.unreadable {
		return driver.Entry{}, driver.ErrUnreadable
	}
	return c.Store.Get(ctx, id)
}

func (c *counted) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	c.calls.Add(1)
	return c.Store.Swap(ctx, id, seen, next)
}

// recordParts stores parts of a response from the given one on.
func recordParts(t *testing.T, c *dedup.Claim, p *dedup.Parts, parts ...string) {
	t.Helper()
	for _, part := range parts {
		p.Add([]byte(part))
		if err := c.StorePart(t.Context(), p.Count, []byte(part)); err != nil {
			t.Fatal(err)
		}
	}
}

// read reads all of a recorded body.
func read(ctx context.Context, r *dedup.Recording) (string, error) {
	for body := ""; ; {
		part, err := r.Next(ctx)
		body += string(part)
		if errors.Is(err, io.EOF) {
			return body, nil
		}
		if err != nil {
			return body, err
		}
	}
}

// TestFollowing: a hundred clients follow a response that is silent, and a hundred with another request wait
// for its end. They ask the store no more often than one.
func TestFollowing(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		s, r := &counted{Store: store}, brief(t)
		r.InFlight = policy.InFlightWait
		ledger, op, other := dedup.NewLedger(s, "a"), operation(t, r, "key", "a"), operation(t, r, "key", "b")
		c := ledger.Claim(t.Context(), r, op).Claim
		var parts dedup.Parts
		if err := c.StorePart(t.Context(), 0, c.FirstPart(&dedup.Record{Status: 200})); err != nil {
			t.Fatal(err)
		}
		recordParts(t, c, &parts, "one, ", "two, ")
		var all sync.WaitGroup
		for range 100 {
			all.Go(func() {
				d := ledger.Claim(t.Context(), r, op)
				if d.Recording == nil {
					t.Errorf("who may follow is told %s", said(d))
					return
				}
				if body, err := read(t.Context(), d.Recording); body != "one, two, three" || err != nil || d.Recording.BufferSize() != dedup.PartSize {
					t.Errorf("a follower got %q, %v, and holds %d bytes", body, err, d.Recording.BufferSize())
				}
			})
			all.Go(func() {
				if d := ledger.Wait(t.Context(), r, other); said(d) != "key_reuse" {
					t.Errorf("who may not follow is told %s", said(d))
				}
			})
		}
		time.Sleep(time.Second)
		s.calls.Store(0)
		time.Sleep(10 * time.Second)
		if calls := s.calls.Load(); calls > 250 {
			t.Errorf("the store was asked %d times in 10 s", calls)
		}
		recordParts(t, c, &parts, "three")
		if err := c.Complete(t.Context(), &dedup.Record{Status: 200, Parts: parts}); err != nil {
			t.Fatal(err)
		}
		all.Wait()
	})
}

// TestAPartIsGone: the response is refused from then on, and its other parts are removed. A part that can't be
// read may be readable elsewhere: it is refused at once, and stays.
func TestAPartIsGone(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		s, r := &counted{Store: store}, brief(t)
		ledger, op := dedup.NewLedger(s, "a"), operation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		var parts dedup.Parts
		recordParts(t, c, &parts, "one", "two", "three")
		if err := c.Complete(t.Context(), &dedup.Record{Status: 200, Parts: parts}); err != nil {
			t.Fatal(err)
		}
		part := func(n string) driver.ID { return "." + driver.ID(c.Token()) + "." + driver.ID(n) }
		s.unreadable = part("1")
		began := time.Now()
		if rejection := ledger.Claim(t.Context(), r, op).Recording.Begin(t.Context()); rejection == nil || rejection.Reason != policy.ReasonRecordUnreadable || time.Since(began) > 0 {
			t.Errorf("an unreadable part: %v after %v", rejection, time.Since(began))
		}
		s.unreadable = ""
		if _, _, err := store.Swap(t.Context(), part("2"), driver.Version{Token: c.Token(), State: driver.Recorded}, driver.Entry{}); err != nil {
			t.Fatal(err)
		}
		if body, err := read(t.Context(), ledger.Claim(t.Context(), r, op).Recording); body != "one" || !errors.Is(err, dedup.ErrTruncated) {
			t.Errorf("a missing part: %q, %v", body, err)
		}
		if d := ledger.Claim(t.Context(), r, op); said(d) != "response_not_stored" {
			t.Errorf("then: %s", said(d))
		}
		for _, n := range []string{"1", "3"} {
			if e, err := store.Get(t.Context(), part(n)); err != nil || e.State != driver.Free {
				t.Errorf("part %s is left: %v, %v", n, e.State, err)
			}
		}
	})
}

// TestPartsOfALostClaim: nobody will name them, so they are removed.
func TestPartsOfALostClaim(t *testing.T) {
	bubble(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), brief(t)
		r.OnUnknownOutcome = policy.UnknownRelease
		op := operation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		var parts dedup.Parts
		recordParts(t, c, &parts, "one")
		c.Die()
		time.Sleep(lease)
		successor := ledger.Claim(t.Context(), r, op).Claim
		defer successor.Die()
		if err := c.Complete(t.Context(), &dedup.Record{Status: 200, Parts: parts}); !errors.Is(err, dedup.ErrFenced) {
			t.Errorf("the end of a lost claim: %v", err)
		}
		if e, err := store.Get(t.Context(), "."+driver.ID(c.Token())+".1"); err != nil || e.State != driver.Free {
			t.Errorf("its part is left: %v, %v", e.State, err)
		}
	})
}
