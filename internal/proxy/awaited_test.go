package proxy

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

// A faultyParts is a store that can fail after it has stored some parts of a response.
type faultyParts struct {
	*memstore.Store
	fault     func() error // set before the first request; nil for none
	goodParts int64        // number of writes of internal entries before the fault begins
	parts     atomic.Int64
}

func (s *faultyParts) err() error {
	if s.fault == nil || s.parts.Load() <= s.goodParts {
		return nil
	}
	return s.fault()
}

func (s *faultyParts) Get(ctx context.Context, id driver.ID) (driver.Entry, error) {
	if err := s.err(); err != nil {
		return driver.Entry{}, err
	}
	return s.Store.Get(ctx, id)
}

func (s *faultyParts) Swap(
	ctx context.Context, id driver.ID, expected driver.Version, next driver.Entry,
) (driver.Entry, bool, error) {
	if !driver.IsListed(id) {
		s.parts.Add(1)
	}
	if err := s.err(); err != nil {
		return driver.Entry{}, false, err
	}
	return s.Store.Swap(ctx, id, expected, next)
}

// A brokenWriter is a gateway that reveals its client's disconnect only when the response arrives.
type brokenWriter struct{ *httptest.ResponseRecorder }

func (brokenWriter) Write([]byte) (int, error) { return 0, errors.New("broken pipe") }

// A slowClient needs a minute for each write, once any time has passed since the first. Until then,
// ReverseProxy's flush of the header may wait for a mutex, which would stop the virtual clock.
type slowClient struct {
	*httptest.ResponseRecorder
	first time.Time
}

func (w *slowClient) Write(b []byte) (int, error) {
	if w.first.IsZero() {
		w.first = time.Now()
	}
	if time.Now().After(w.first) {
		time.Sleep(time.Minute)
	}
	return w.ResponseRecorder.Write(b)
}

// sendTwice sends a request whose client never disconnects, and a duplicate that is waiting when
// the response arrives. It reports whether the duplicate got the whole response.
func (s *imageService) sendTwice(key string, first http.ResponseWriter) (replayed bool) {
	s.delay = 10 * time.Second
	s.partDelay = time.Millisecond
	var original sync.WaitGroup
	defer original.Wait()
	// As in a server, a failed write aborts the handler.
	ctx := context.WithValue(s.Context(), http.ServerContextKey, &http.Server{})
	original.Go(func() { s.send(ctx, first, key) })

	synctest.Sleep(8 * time.Second)
	w := httptest.NewRecorder()
	aborted := s.send(ctx, w, key)
	if aborted || w.Code == 200 && !bytes.Equal(w.Body.Bytes(), s.image) {
		s.Errorf("the duplicate got %d of %d bytes (aborted: %t), want all or a rejection", w.Body.Len(), len(s.image), aborted)
	}
	return w.Code == 200
}

func (s *imageService) wantWhole(w *httptest.ResponseRecorder) {
	s.Helper()
	if w.Code != 200 || !bytes.Equal(w.Body.Bytes(), s.image) {
		s.Errorf("the first client got status %d and %d bytes, want all %d", w.Code, w.Body.Len(), len(s.image))
	}
}

func (s *imageService) limitBuffer(size setting.Size) {
	s.Helper()
	settings := s.proxy.options.Reloadable
	settings.Limits.MaxBufferedBytes = size
	if err := s.proxy.Reload(settings); err != nil {
		s.Fatal(err)
	}
}

func TestAwaitedResponseIsKeptBriefly(t *testing.T) {
	withImageService(t, 2*mib, ruleFor("/images"), func(s *imageService) {
		if !s.sendTwice("k", brokenWriter{httptest.NewRecorder()}) {
			s.Error("the waiting retry did not get the response")
		}
		s.wantImage("k", true)
		synctest.Sleep(missedResponseTTL + time.Second)
		s.wantImage("k", false)
	})
}

func TestExplicitLimitAppliesToAwaitedResponse(t *testing.T) {
	rule := ruleFor("/images", func(r *policy.Rule) { r.MaxResponseBodySet = true })
	withImageService(t, 2*mib, rule, func(s *imageService) {
		if s.sendTwice("k", brokenWriter{httptest.NewRecorder()}) {
			s.Error("the response was kept")
		}
	})
}

// The slow client's download lasts far longer than the parts in the store.
func TestDoubleClickDeliversBothDownloads(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 40))
	withImageService(t, 4*mib, ruleFor("/images"), func(s *imageService) {
		s.limitBuffer(20 * mib) // enough for one response at a time
		for _, key := range []string{"first", "second"} {
			first := &slowClient{ResponseRecorder: httptest.NewRecorder()}
			if !s.sendTwice(key, first) {
				s.Errorf("key %s: the duplicate did not get the response", key)
			}
			s.wantWhole(first.ResponseRecorder)
		}
	})
}

func TestDoubleClicksTakeNoSpaceFromClientsThatHaveLeft(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 40)) // gives the store 256 MiB
	withImageService(t, 6*mib, ruleFor("/images"), func(s *imageService) {
		for _, key := range []string{"a", "b", "c", "d"} {
			first := httptest.NewRecorder()
			s.sendTwice(key, first)
			s.wantWhole(first)
		}
		if kept := s.storm("k", 3); kept != 3 {
			s.Errorf("%d responses were kept, want 3", kept)
		}
	})
}

// Missed responses may use 5 MiB of this 25 MiB store. The double click's response takes 2 MiB,
// which leaves space for only one more.
func TestDoubleClicksTakeNoFurtherSpaceInSmallStore(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(3 * 25 * mib))
	withImageService(t, 2*mib, ruleFor("/images"), func(s *imageService) {
		if !s.sendTwice("click", httptest.NewRecorder()) {
			s.Error("the duplicate did not get the response")
		}
		if kept := s.storm("k", 3); kept != 1 {
			s.Errorf("%d responses were kept, want 1", kept)
		}
	})
}

func TestDoubleClickSurvivesStoreFault(t *testing.T) {
	for name, fault := range map[string]func() error{
		"down": func() error { return errors.New("connection refused") },
		"full": func() error { return driver.NotApplied(driver.ErrFull) },
		"hung": func() error {
			time.Sleep(2 * time.Second)
			return context.DeadlineExceeded
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, goodParts := range []int64{0, 6, 13} { // the response has 14, with its header
				withImageService(t, 3*mib, ruleFor("/images"), func(s *imageService) {
					s.store.fault = fault
					s.store.goodParts = goodParts
					first := &slowClient{ResponseRecorder: httptest.NewRecorder()}
					s.sendTwice("k", first)
					s.wantWhole(first.ResponseRecorder)

					s.store.parts.Store(-1 << 30) // ends the fault
					synctest.Sleep(time.Hour)
				})
			}
		})
	}
}

func TestAwaitedResponseWithScarceMemory(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 40))
	withImageService(t, 4*mib, ruleFor("/images"), func(s *imageService) {
		s.limitBuffer(8 * mib)

		slow := &slowClient{ResponseRecorder: httptest.NewRecorder()}
		if s.sendTwice("slow", slow) {
			s.Error("the response took more than a quarter of the memory")
		}
		s.wantWhole(slow.ResponseRecorder)

		// Only the latest parts stay in memory for a client that keeps up or is gone.
		fast := httptest.NewRecorder()
		if !s.sendTwice("fast", fast) || !s.sendTwice("gone", brokenWriter{httptest.NewRecorder()}) {
			s.Error("a duplicate did not get the response")
		}
		s.wantWhole(fast)
	})
}

// Each response would fit in a quarter of the memory, but both together don't.
func TestReloadAddsNoMemoryForAwaitedResponses(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 40))
	withImageService(t, 3*mib, ruleFor("/images"), func(s *imageService) {
		s.limitBuffer(16 * mib)
		var replays atomic.Int64
		var clicks sync.WaitGroup
		for _, key := range []string{"a", "b"} {
			clicks.Go(func() {
				slow := &slowClient{ResponseRecorder: httptest.NewRecorder()}
				if s.sendTwice(key, slow) {
					replays.Add(1)
				}
				s.wantWhole(slow.ResponseRecorder)
			})
			synctest.Sleep(20 * time.Second)
			s.limitBuffer(16 * mib)
		}
		clicks.Wait()
		if got := replays.Load(); got != 1 {
			s.Errorf("%d duplicates got their response, want 1", got)
		}
	})
}

func TestDoubleClickDeliversResponseAboveItsLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 40))
	withImageService(t, maxMissedResponse+mib, ruleFor("/images"), func(s *imageService) {
		first := &slowClient{ResponseRecorder: httptest.NewRecorder()}
		if s.sendTwice("k", first) {
			s.Error("the response was kept")
		}
		s.wantWhole(first.ResponseRecorder)
	})
}
