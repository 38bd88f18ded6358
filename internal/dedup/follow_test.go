package dedup_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/store/driver"
)

// A countingStore counts calls. Reading the ID designated as unreadable fails with ErrUnreadable.
type countingStore struct {
	driver.Store
	calls      atomic.Int64
	unreadable driver.ID
}

func (c *countingStore) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	c.calls.Add(1)
	if id == c.unreadable {
		return driver.Entry{}, driver.ErrUnreadable
	}
	return c.Store.Get(ctx, id)
}

func (c *countingStore) Swap(ctx context.Context, id driver.ID, seen driver.Version, next driver.Entry) (driver.Entry, bool, error) {
	c.calls.Add(1)
	return c.Store.Swap(ctx, id, seen, next)
}

// recordParts stores additional parts of a response and adds them to p.
func recordParts(t *testing.T, c *dedup.Claim, p *dedup.Parts, parts ...string) {
	t.Helper()
	for _, part := range parts {
		p.Add([]byte(part))
		if err := c.StorePart(t.Context(), p.Count, []byte(part)); err != nil {
			t.Fatal(err)
		}
	}
}

// readAll returns the whole body of a recording.
func readAll(ctx context.Context, r *dedup.PartReader) (string, error) {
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

// While a streamed response is idle, 100 retries follow the stream, and another 100 requests with
// the same key but a different body wait for the stream to end. The requests must share their store
// polls.
func TestFollowersSharePolls(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		s, r := &countingStore{Store: store}, shortRule(t)
		r.InFlight = policy.InFlightWait
		ledger, op, other := dedup.NewLedger(s, "a"), newOperation(t, r, "key", "a"), newOperation(t, r, "key", "b")
		c := ledger.Claim(t.Context(), r, op).Claim
		var parts dedup.Parts
		head := &dedup.Record{Status: 200, Header: dedup.Fields{"Content-Type": {"text/event-stream"}}}
		if err := c.StorePart(t.Context(), 0, c.FirstPart(head)); err != nil {
			t.Fatal(err)
		}
		recordParts(t, c, &parts, "one, ", "two, ")
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				d := ledger.Claim(t.Context(), r, op)
				if d.Replay == nil {
					t.Errorf("follower: got %s, want a live replay", outcome(d))
					return
				}
				if body, err := readAll(t.Context(), d.Replay.Reader); body != "one, two, three" || err != nil {
					t.Errorf("follower: got body %q, error %v; want the whole body", body, err)
				}
			})
			wg.Go(func() {
				if d := ledger.Wait(t.Context(), r, other); outcome(d) != "key_reuse" {
					t.Errorf("different request: got %s, want key_reuse", outcome(d))
				}
			})
		}
		time.Sleep(time.Second)
		s.calls.Store(0)
		time.Sleep(10 * time.Second)
		if calls := s.calls.Load(); calls > 250 {
			t.Errorf("got %d store calls in 10s, want at most 250", calls)
		}
		recordParts(t, c, &parts, "three")
		if err := c.Complete(t.Context(), &dedup.Record{Status: 200, Parts: parts}); err != nil {
			t.Fatal(err)
		}
		wg.Wait()
	})
}

// If a part is missing, the response is invalidated and the remaining parts are removed. If a part
// is unreadable, the request is rejected immediately, but the part is kept because another instance
// may be able to read it.
func TestMissingPartInvalidatesResponse(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		s, r := &countingStore{Store: store}, shortRule(t)
		ledger, op := dedup.NewLedger(s, "a"), newOperation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		var parts dedup.Parts
		recordParts(t, c, &parts, "one", "two", "three")
		if err := c.Complete(t.Context(), &dedup.Record{Status: 200, Parts: parts}); err != nil {
			t.Fatal(err)
		}
		part := func(n string) driver.ID { return "." + driver.ID(c.Token()) + "." + driver.ID(n) }
		s.unreadable = part("1")
		began := time.Now()
		if rej := ledger.Claim(t.Context(), r, op).Replay.Reader.Begin(t.Context()); rej == nil || rej.Reason != rejection.RecordUnreadable || time.Since(began) > 0 {
			t.Errorf("unreadable part: got %v after %v, want record_unreadable immediately", rej, time.Since(began))
		}
		s.unreadable = ""
		if _, _, err := store.Swap(t.Context(), part("2"), driver.Version{Token: c.Token(), State: driver.Recorded}, driver.Entry{}); err != nil {
			t.Fatal(err)
		}
		if body, err := readAll(t.Context(), ledger.Claim(t.Context(), r, op).Replay.Reader); body != "one" || !errors.Is(err, dedup.ErrTruncated) {
			t.Errorf("missing part: got %q, %v; want the first part and ErrTruncated", body, err)
		}
		if d := ledger.Claim(t.Context(), r, op); outcome(d) != "response_not_stored" {
			t.Errorf("retry: got %s, want response_not_stored", outcome(d))
		}
		synctest.Wait()
		for _, n := range []string{"1", "3"} {
			if e, err := store.Get(t.Context(), part(n)); err != nil || e.State != driver.Free {
				t.Errorf("part %s: got state %v, error %v; want it removed", n, e.State, err)
			}
		}
	})
}

// No record will ever refer to the parts of a lost claim, so Complete removes them.
func TestPartsOfLostClaimAreRemoved(t *testing.T) {
	withStore(t, func(t *testing.T, store driver.Store) {
		ledger, r := dedup.NewLedger(store, "a"), shortRule(t)
		r.OnUnknownOutcome = policy.UnknownRelease
		op := newOperation(t, r, "key", "")
		c := ledger.Claim(t.Context(), r, op).Claim
		var parts dedup.Parts
		recordParts(t, c, &parts, "one")
		c.Crash()
		time.Sleep(lease)
		successor := ledger.Claim(t.Context(), r, op).Claim
		defer successor.Crash()
		if err := c.Complete(t.Context(), &dedup.Record{Status: 200, Parts: parts}); !errors.Is(err, dedup.ErrFenced) {
			t.Errorf("Complete: got %v, want ErrFenced", err)
		}
		synctest.Wait()
		if e, err := store.Get(t.Context(), "."+driver.ID(c.Token())+".1"); err != nil || e.State != driver.Free {
			t.Errorf("part 1: got state %v, error %v; want it removed", e.State, err)
		}
	})
}
