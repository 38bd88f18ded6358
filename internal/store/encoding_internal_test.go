package store

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

func TestLargeFrameIsFetchedAgainAfterWaiting(t *testing.T) {
	s, err := newEncoded(Config{Timeout: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	record := make([]byte, 200_000)
	rand.Read(record[:30_000])
	stored := driver.Entry{State: driver.Recorded, Data: s.encode("id", driver.Recorded, record)}
	fetches := 0
	fetch := func() (driver.Entry, error) { fetches++; return stored, nil }
	mustRead := func(wantFetches int) {
		fetches = 0
		if e, unreadable, err := s.read(context.Background(), "id", fetch); !bytes.Equal(e.Data, record) || fetches != wantFetches {
			t.Errorf("got %d bytes after %d fetches (%v, %v), want the record after %d", len(e.Data), fetches, unreadable, err, wantFetches)
		}
	}
	mustRead(1)

	synctest.Test(t, func(t *testing.T) {
		s.frames = make(chan struct{}, 1)
		s.frames <- struct{}{}
		if _, _, err := s.read(t.Context(), "id", fetch); !errors.Is(err, driver.ErrExists) || !errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("a read that got no turn returned %v, want ErrExists and ErrNotApplied", err)
		}
		go mustRead(2)
		synctest.Wait()
		<-s.frames
		synctest.Wait()
		if len(s.frames) != 0 {
			t.Error("the read kept its turn")
		}

		// The memory store needs no turn.
		s.Store = memstore.Open(memstore.DefaultConfig())
		defer s.Close()
		s.frames <- struct{}{}
		mustRead(1)
	})
}
