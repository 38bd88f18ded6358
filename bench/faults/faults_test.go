package main

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestDocumentsHaveMarkers(t *testing.T) {
	for _, file := range []string{readme, guarantees} {
		if _, _, err := cut("../../" + file); err != nil {
			t.Error(err)
		}
	}
}

func TestServiceRejectsEarlyAndExcessRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const backlog = int(serviceDowntime / interval) // of the service's shortest outage
		var executed, rejected atomic.Int64
		handler := unavailableUntil(time.Now().Add(slowStart), limitCapacity(func(http.ResponseWriter, *http.Request) {
			executed.Add(1)
		}))
		send := func(n int) {
			for range n {
				go func() {
					w := httptest.NewRecorder()
					if handler(w, httptest.NewRequest(http.MethodPost, paymentsPath, nil)); w.Code == http.StatusServiceUnavailable {
						rejected.Add(1)
					}
				}()
			}
		}
		want := func(when string, executions, rejections int) {
			t.Helper()
			synctest.Wait()
			if e, r := int(executed.Swap(0)), int(rejected.Swap(0)); e != executions || r != rejections {
				t.Errorf("%s: got %d executions and %d rejections, want %d and %d", when, e, r, executions, rejections)
			}
		}
		send(1)
		want("while starting", 0, 1)
		time.Sleep(slowStart)
		send(backlog)
		want("with a backlog", workers, backlog-workers-queueLength)
		time.Sleep(time.Minute)
		want("from the queue", queueLength, 0)
		send(1)
		want("afterward", 1, 0)
	})
}

func TestCount(t *testing.T) {
	at := time.UnixMilli
	failure := func(sent, ended int64, recovered bool) operation {
		return operation{attempts: []attempt{{sent: at(sent), ended: at(ended), final: true}}, err: errors.New("gave up"), recovered: recovered}
	}
	rejected := failure(105, 120, true)
	rejected.attempts[0].final = false
	// The crash is at 100, and this operation gets the first error at 110.
	retried := operation{attempts: []attempt{{sent: at(50), ended: at(110)}, {sent: at(600), ended: at(650), succeeded: true}}}
	serviceCrash := fault{}
	proxyCrash := fault{failsClosed: true}
	type counts struct{ duplicated, failed, inFlight, unrecovered, committed int }
	for _, test := range []struct {
		name      string
		fault     fault
		subject   subject
		operation operation
		commits   int
		want      counts
		violates  bool
	}{
		{"duplicate without a proxy", serviceCrash, direct, retried, 2, counts{duplicated: 1}, false},
		{"duplicate with hold", proxyCrash, holding, retried, 2, counts{duplicated: 1}, true},
		{"duplicate with resend", serviceCrash, resending, retried, 2, counts{duplicated: 1}, true},
		{"duplicate by a later retry", proxyCrash, holding, failure(90, 120, true), 2, counts{1, 1, 1, 0, 0}, true},
		{"success without a commit", serviceCrash, direct, retried, 0, counts{}, true},
		{"lost in flight at the crash", proxyCrash, holding, failure(90, 120, false), 1, counts{0, 1, 1, 1, 1}, false},
		{"lost in flight at the first error", serviceCrash, holding, failure(105, 120, false), 0, counts{0, 1, 1, 1, 0}, false},
		{"waiting in the proxy at the first error", serviceCrash, holding, rejected, 1, counts{failed: 1}, false},
		{"lost after the first error", serviceCrash, holding, failure(115, 120, false), 0, counts{0, 1, 0, 1, 0}, false},
		{"lost after the crash", proxyCrash, holding, failure(115, 120, false), 0, counts{0, 1, 0, 1, 0}, true},
		{"recovered after the crash", proxyCrash, holding, failure(115, 120, true), 1, counts{failed: 1}, false},
	} {
		c := &cell{
			fault:      test.fault,
			subject:    test.subject,
			library:    stripeGo,
			operations: []operation{retried, test.operation},
			crashes:    []span{{at(100), at(101)}},
		}
		r := c.count(map[int]int{0: 1, 1: test.commits}, []time.Time{at(100)})
		got := counts{r.duplicated, r.failed, r.inFlight, r.unrecovered, r.committed}
		if got != test.want || (r.violations != nil) != test.violates {
			t.Errorf("%s: got %+v and violations %v, want %+v", test.name, got, r.violations, test.want)
		}
	}
}

func TestLostBacklogMissesTarget(t *testing.T) {
	began := time.Now()
	lost := operation{attempts: []attempt{{sent: began, ended: began.Add(serviceDowntime), final: true}}, err: errors.New("gave up")}
	c := &cell{subject: holding, library: stripeGo, operations: []operation{lost}}
	if r := c.count(nil, []time.Time{began}); r.verdict(result{}) == "met" {
		t.Errorf("got %+v, want the target to be missed", r)
	}
}

func TestVerdict(t *testing.T) {
	baseline := result{failures: map[int]bool{1: false, 2: false}}
	for want, results := range map[string][]result{
		"met":        {{failures: map[int]bool{1: false}}, {failures: map[int]bool{2: false, 3: true, 4: true}}},
		"**missed**": {{duplicated: 1}, {failures: map[int]bool{3: false}}},
	} {
		for _, r := range results {
			if got := r.verdict(baseline); got != want {
				t.Errorf("%+v: got %s, want %s", r, got, want)
			}
		}
	}
}
