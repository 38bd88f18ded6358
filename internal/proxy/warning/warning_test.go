package warning

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/store/driver"
)

func newWatcher() (*Watcher, *observer.ObservedLogs) {
	core, logs := observer.New(zap.WarnLevel)
	rule := policy.DefaultRule()
	rule.Name, rule.IdentityHeader, rule.Identity.Permanent = "pay", "Authorization", true
	rule.Fingerprint.Cookies = []string{"session"}
	return NewDetector(metrics.New("test", metrics.Labels{Warnings: Reasons()}), zap.New(core)).Watch(&rule), logs
}

func request() *http.Request {
	return &http.Request{Host: "api.example", Header: http.Header{"Authorization": {"Bearer abc"}, "Accept": {"*/*"}}}
}

func TestLogIsRareAndWarningExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, logs := newWatcher()
		for range 180 {
			w.warn(differentBody)
			time.Sleep(time.Minute)
		}
		if got := w.Current(); logs.Len() != 3 || len(got) != 1 || got[0].Count != 180 {
			t.Errorf("got %d lines in three hours and %v, want 3 and one warning for 180 requests", logs.Len(), got)
		}
		time.Sleep(retention)
		if got := w.Current(); got != nil {
			t.Errorf("got %v a day later, want none", got)
		}
	})
}

func TestEveryReasonIsCounted(t *testing.T) {
	w, _ := newWatcher()
	for why, text := range texts {
		w.warn(reason(why))
		scrape := httptest.NewRecorder()
		w.detector.metrics.Handler().ServeHTTP(scrape, httptest.NewRequest("GET", "/", nil))
		if !strings.Contains(scrape.Body.String(), `traffic_warnings_total{reason="`+text.label+`",route="pay"} 1`) {
			t.Errorf("%s is not counted", text.label)
		}
	}
}

// Each slot for recent requests is overwritten several times.
func TestManyKeysRaiseNoWarning(t *testing.T) {
	w, _ := newWatcher()
	r := request()
	for i := range 1_000_000 {
		key := fmt.Sprint(i / 2)
		w.CheckRequest(r, policy.Key(key), &policy.Operation{ID: driver.ID(key), Fingerprint: policy.Fingerprint{1}}, nil)
	}
	if got := w.Current(); got != nil {
		t.Errorf("got %v, want none", got)
	}
}

// A reload can change IDs, and records from an earlier configuration have no checksum.
func TestEarlierConfigurationRaisesNoWarning(t *testing.T) {
	w, logs := newWatcher()
	w.CheckRequest(request(), "k", &policy.Operation{ID: "old", Fingerprint: policy.Fingerprint{1}}, nil)
	w = w.detector.Watch(w.rule)
	w.CheckRequest(request(), "k", &policy.Operation{ID: "new", Fingerprint: policy.Fingerprint{1}}, nil)
	w.CheckReplay(&policy.Operation{BodySum: 1}, &dedup.Record{})
	w.CheckReplay(&policy.Operation{}, &dedup.Record{BodySum: 1})
	if logs.Len() != 0 {
		t.Errorf("got %v, want none", logs.All())
	}
}

func TestOrdinaryRequestAllocatesNothing(t *testing.T) {
	w, _ := newWatcher()
	r, op := request(), &policy.Operation{ID: "id", Fingerprint: policy.Fingerprint{1}}
	got := testing.AllocsPerRun(100, func() {
		w.CheckRequest(r, "", &policy.Operation{}, nil)
		w.CheckRequest(r, "key", op, nil)
		w.CheckResponse(r, op, nil)
		w.CheckReplay(op, &dedup.Record{})
		w.CheckBypass(op)
	})
	if got != 0 {
		t.Errorf("got %v allocations, want 0", got)
	}
}

func BenchmarkCheckRequest(b *testing.B) {
	w, _ := newWatcher()
	r, op := request(), &policy.Operation{ID: "id", Fingerprint: policy.Fingerprint{1}, Target: "/payments"}
	for b.Loop() {
		w.CheckRequest(r, "8e03978e-40d5-43e8-bc93-6894a57f9324", op, nil)
	}
}

func TestMissingReference(t *testing.T) {
	w, _ := newWatcher()
	wantWarnings := func(situation string, status, want int) {
		t.Helper()
		for range unreferencedLimit {
			w.CheckReference("", status)
		}
		if got := w.Current(); len(got) != want {
			t.Errorf("%s: got %v, want %d warnings", situation, got, want)
		}
	}
	wantWarnings("no reference is configured", 201, 0)
	w.rule.Reference.JSON = "/reference"
	wantWarnings("a stranger's errors", 404, 0)
	wantWarnings("the reference never matches", 201, 1)
	w.CheckReference("order-1", 201)
	wantWarnings("another endpoint has the reference", 201, 0)
}
