package proxy

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"runtime/debug"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/memstore"
)

const mib = 1 << 20

// An imageService is a proxy in virtual time, whose upstream is slow to respond.
type imageService struct {
	*testing.T
	proxy      *Proxy
	store      *faultyParts
	image      []byte
	delay      time.Duration // before each response
	chunked    bool
	breaksOff  bool          // the connection ends before the last byte
	partDelay  time.Duration // how long the upstream takes for each dedup.PartSize of the body
	executions map[string]int
}

// withImageService runs a test with a Content-Length, and with a chunked response.
func withImageService(t *testing.T, size int, rule policy.Rule, test func(*imageService)) {
	image := make([]byte, size)
	rand.NewChaCha8([32]byte{}).Read(image)
	for name, chunked := range map[string]bool{"length": false, "chunked": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := options("http://127.0.0.1:1", rule)
				defer o.Store.Close()
				store := &faultyParts{Store: o.Store.(*memstore.Store)}
				o.Store = store
				o.Log = zap.NewNop()
				p, err := New(o)
				if err != nil {
					t.Fatal(err)
				}
				defer p.forwarder.Upstream.Close()
				s := &imageService{
					T: t, proxy: p, store: store, image: image, delay: time.Second, chunked: chunked,
					executions: map[string]int{},
				}
				p.forwarder.Upstream.Guarded = s

				test(s)
				for key, n := range s.executions {
					if n != 1 {
						t.Errorf("key %s was executed %d times, want once", key, n)
					}
				}
			})
		})
	}
}

func (s *imageService) RoundTrip(r *http.Request) (*http.Response, error) {
	s.executions[r.Header.Get("Idempotency-Key")]++
	time.Sleep(s.delay)
	res := &http.Response{
		StatusCode: 200, Header: http.Header{}, Request: r, ContentLength: int64(len(s.image)),
		Body: io.NopCloser(pacedReader{bytes.NewReader(s.image), s.partDelay}),
	}
	if s.breaksOff {
		res.Body = io.NopCloser(io.MultiReader(bytes.NewReader(s.image[1:]), iotest.ErrReader(io.ErrUnexpectedEOF)))
	}
	if s.chunked {
		res.ContentLength = -1
	}
	return res, nil
}

type pacedReader struct {
	io.Reader
	partDelay time.Duration
}

func (r pacedReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	time.Sleep(r.partDelay * time.Duration(n) / dedup.PartSize)
	return n, err
}

// send sends a request, and reports whether the proxy aborted the response.
func (s *imageService) send(ctx context.Context, w http.ResponseWriter, key string) (aborted bool) {
	defer func() {
		v := recover()
		aborted = v != nil
		if aborted && v != http.ErrAbortHandler { //nolint:errorlint // net/http compares it like this
			panic(v)
		}
	}()
	r := httptest.NewRequestWithContext(ctx, "POST", "/images", nil)
	r.Header.Set("Idempotency-Key", key)
	s.proxy.ServeHTTP(w, r)
	return false
}

// timeOut sends a request whose client leaves before the response, and waits for its execution.
func (s *imageService) timeOut(key string) {
	ctx, cancel := context.WithTimeout(s.Context(), time.Second/2)
	defer cancel()
	s.send(ctx, httptest.NewRecorder(), key)
	synctest.Wait()
}

// getsImage reports whether a patient client gets the whole response. Otherwise, it must get 409.
func (s *imageService) getsImage(key string) bool {
	s.Helper()
	w := httptest.NewRecorder()
	aborted := s.send(s.Context(), w, key)
	if !aborted && w.Code == 200 && bytes.Equal(w.Body.Bytes(), s.image) {
		return true
	}
	if body := w.Body.String(); w.Code != 409 || !strings.Contains(body, "response_not_stored") || !strings.Contains(body, "(too large)") {
		s.Fatalf("key %s: got status %d and %.300q, want the image or response_not_stored", key, w.Code, body)
	}
	return false
}

func (s *imageService) wantImage(key string, want bool) {
	s.Helper()
	if got := s.getsImage(key); got != want {
		s.Errorf("key %s: got the image: %t, want %t", key, got, want)
	}
}

// storm makes n clients time out, and returns how many of their retries get the response.
func (s *imageService) storm(name string, n int) (kept int) {
	s.Helper()
	for i := range n {
		s.timeOut(name + string(rune('a'+i)))
	}
	for i := range n {
		if s.getsImage(name + string(rune('a'+i))) {
			kept++
		}
	}
	return kept
}

func TestMissedResponseIsKeptBriefly(t *testing.T) {
	withImageService(t, mib+1, ruleFor("/images"), func(s *imageService) {
		s.timeOut("k")
		synctest.Sleep(missedResponseTTL - time.Second)
		s.wantImage("k", true)
		s.wantImage("k", true)

		synctest.Sleep(2 * time.Second)
		s.wantImage("k", false)
		synctest.Sleep(23 * time.Hour)
		s.wantImage("k", false)
	})
}

func TestDeliveredLargeResponseIsNotKept(t *testing.T) {
	withImageService(t, mib+1, ruleFor("/images"), func(s *imageService) {
		s.wantImage("k", true)
		s.wantImage("k", false)
	})
}

func TestMissedResponseWithinLimitIsKeptForTTL(t *testing.T) {
	withImageService(t, mib, ruleFor("/images"), func(s *imageService) {
		s.timeOut("k")
		synctest.Sleep(23 * time.Hour)
		s.wantImage("k", true)
	})
}

func TestMissedResponseAboveItsLimitIsNotKept(t *testing.T) {
	withImageService(t, maxMissedResponse+1, ruleFor("/images"), func(s *imageService) {
		s.timeOut("k")
		s.wantImage("k", false)
	})
}

// The status has shown that the operation ran, so its key must not be released.
func TestMissedResponseThatBreaksOffStaysCompleted(t *testing.T) {
	rule := ruleFor("/images")
	rule.OnUnknownOutcome = policy.UnknownRelease
	withImageService(t, 3*mib, rule, func(s *imageService) {
		s.breaksOff = true
		s.timeOut("k")
		s.wantImage("k", false)
	})
}

func TestExplicitLimitAppliesToMissedResponse(t *testing.T) {
	rule := ruleFor("/images")
	rule.MaxResponseBodySet = true
	withImageService(t, mib+1, rule, func(s *imageService) {
		s.timeOut("k")
		s.wantImage("k", false)
	})
}

func TestMissedResponsesShareALimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 40)) // gives the store 256 MiB
	t.Run("largest", func(t *testing.T) {
		withImageService(t, maxMissedResponse, ruleFor("/images"), func(s *imageService) {
			for _, name := range []string{"first", "second"} {
				if kept := s.storm(name, 5); kept != 3 {
					s.Errorf("%s storm: %d responses were kept, want 3", name, kept)
				}
				synctest.Sleep(missedResponseTTL)
			}
		})
	})
	// A chunked response reserves up to 10 MiB, but keeps only its own size.
	t.Run("smaller", func(t *testing.T) {
		withImageService(t, 4*mib, ruleFor("/images"), func(s *imageService) {
			if kept := s.storm("k", 9); kept != 8 {
				s.Errorf("%d responses were kept, want 8", kept)
			}
		})
	})
}

// The first response takes 2 MiB of 16, and leaves less than that as a fifth of the free space.
func TestMissedResponsesLeaveRoomInSmallStore(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(3 * 16 * mib))
	withImageService(t, 2*mib, ruleFor("/images"), func(s *imageService) {
		if kept := s.storm("k", 9); kept != 1 {
			s.Errorf("%d responses were kept, want 1", kept)
		}
	})
}

// A slowWriter is a client that needs a minute for each write.
type slowWriter struct{ *httptest.ResponseRecorder }

func (w slowWriter) Write(b []byte) (int, error) {
	time.Sleep(time.Minute)
	return w.ResponseRecorder.Write(b)
}

func TestReplayOfExpiringResponseIsAborted(t *testing.T) {
	withImageService(t, 2*mib, ruleFor("/images"), func(s *imageService) {
		s.timeOut("k")
		w := slowWriter{httptest.NewRecorder()}
		aborted := s.send(s.Context(), w, "k")
		if n := w.Body.Len(); !aborted || n == 0 || n >= len(s.image) {
			s.Errorf("got %d bytes (aborted: %t), want an aborted part of the response", n, aborted)
		}
		s.wantImage("k", false)
	})
}

// The first parts expire before the last ones arrive.
func TestMissedResponseThatOutlastsItsPartsIsNotReplayed(t *testing.T) {
	withImageService(t, 4*mib, ruleFor("/images"), func(s *imageService) {
		s.partDelay = 20 * time.Second
		s.timeOut("k")
		s.wantImage("k", false)
	})
}
