package proxy

import (
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

func observes(r *policy.Rule) { r.Mode = policy.ModeObserve }

// TestPanicsOfAnObserver: what a rule that observes does beside the request harms nobody, and the
// request is counted and logged.
func TestPanicsOfAnObserver(t *testing.T) {
	o := options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay", observes))
	o.Store = panicsOnce(o.Store, "claim")
	f := newFront(t, o)
	for range 2 {
		if res, body := f.send(post("/pay", "SEKRIT")); res.StatusCode != 200 {
			t.Errorf("status %d, body %s", res.StatusCode, body)
		}
	}
	f.finish()
	if panics, lines := f.logs.FilterMessageSnippet("panic").Len(), f.logs.FilterMessage("request").Len(); panics != 1 || lines != 2 {
		t.Errorf("%d panics and %d requests are logged", panics, lines)
	}
	if got := f.counted("requests_in_flight", "requests_total"); got != `requests_total{outcome="passed_through",route="/pay"} 2` {
		t.Errorf("counted %s", got)
	}
}

// TestAnObserverReleasesMemory, whatever it finds out.
func TestAnObserverReleasesMemory(t *testing.T) {
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay", observes)))
	for _, key := range []string{"k", "k", "a bad key"} {
		f.send(post("/pay", key))
	}
	f.finish()
	if got := f.counted("buffered_bytes"); got != "" {
		t.Errorf("when all have ended: %s", got)
	}
}

// TestAnObserverComparesBodies, also over HTTP/2, where the end of a body may come after its last byte.
func TestAnObserverComparesBodies(t *testing.T) {
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay", observes)))
	f.postOverHTTP2("/pay", "k", "one")
	f.active.background.Wait(t.Context())
	f.postOverHTTP2("/pay", "k", "two")
	f.finish()
	if got := f.counted("would_total"); got != `would_total{outcome="executed",route="/pay"} 1; would_total{outcome="key_reuse",route="/pay"} 1` {
		t.Errorf("counted %s", got)
	}
}

// TestAnObserverGoesOnRecording when the store did not take a record at once, beside the log line
// of the request. The race detector watches.
func TestAnObserverGoesOnRecording(t *testing.T) {
	o := options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay", observes))
	var records atomic.Int64
	o.Store = &faultyStore{o.Store, func(_ driver.ID, next driver.Entry, swap func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
		if next.State == driver.Recorded && records.Add(1) == 1 {
			return driver.Entry{}, false, errors.New("lost")
		}
		return swap()
	}}
	f := newFront(t, o)
	f.send(post("/pay", "k"))
	f.finish()
	if got := f.counted("would_total"); records.Load() != 2 || got != `would_total{outcome="executed",route="/pay"} 1` {
		t.Errorf("%d records, counted %s", records.Load(), got)
	}
}

// TestAnObserverOfUnknownClients predicts that their clicks pass.
func TestAnObserverOfUnknownClients(t *testing.T) {
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay", observes, func(r *policy.Rule) {
		r.MissingHeader, r.KeyFrom = policy.MissingDerive, []policy.KeySource{{Fingerprint: time.Minute}}
		r.Fingerprint.Cookies = []string{"session"}
	})))
	for range 2 {
		f.send("POST /pay HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
	}
	f.finish()
	if got := f.counted("would_total"); got != `would_total{outcome="passed_through",route="/pay"} 2` {
		t.Errorf("counted %s", got)
	}
}
