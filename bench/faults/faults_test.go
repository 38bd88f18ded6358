package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestDocumentsHaveMarkers(t *testing.T) {
	for _, file := range []string{readme, details} {
		if _, _, err := cut("../../" + file); err != nil {
			t.Error(err)
		}
	}
}

func TestServiceRejectsEarlyAndExcessRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const backlog = int(serviceDowntime / interval) // of the service's shortest outage
		var executed, rejected atomic.Int64
		handler := unavailableUntil(time.Now().Add(slowStart), limitCapacity(workTime, func(http.ResponseWriter, *http.Request) {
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
		return operation{attempts: []attempt{{sent: at(sent), ended: at(ended), final: true}}, err: errors.New("gave up"), succeededLater: recovered}
	}
	rejected := failure(105, 120, true)
	rejected.attempts[0].final = false
	// The crash is at 100, and this operation gets the first error at 110.
	retried := operation{attempts: []attempt{{sent: at(50), ended: at(110)}, {sent: at(600), ended: at(650), succeeded: true}}, succeededLater: true}
	retriedAfter := func(status int) operation { // long after the crash
		return operation{attempts: []attempt{{sent: at(200), ended: at(250), status: status}, {sent: at(600), ended: at(650), succeeded: true}}, succeededLater: true}
	}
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
		{"repeated after a crash", serviceCrash, releasing, retried, 2, counts{duplicated: 1}, false},
		{"repeated twice after a crash", serviceCrash, releasing, retried, 3, counts{duplicated: 1}, true},
		{"repeated after a 500", serviceCrash, releasing, retriedAfter(500), 2, counts{duplicated: 1}, false},
		{"repeated after a 500 with hold", serviceCrash, holding, retriedAfter(500), 2, counts{duplicated: 1}, true},
		{"repeated after a timeout", serviceCrash, releasing, retriedAfter(0), 2, counts{duplicated: 1}, true},
		{"repeated after a rejection", serviceCrash, releasing, retriedAfter(503), 2, counts{duplicated: 1}, true},
		{"lost with release", proxyCrash, releasing, failure(90, 120, false), 1, counts{0, 1, 1, 1, 1}, true},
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
		"**missed**": {{failures: map[int]bool{3: false}}},
	} {
		for _, r := range results {
			if got := r.verdict(baseline); got != want {
				t.Errorf("%+v: got %s, want %s", r, got, want)
			}
		}
	}
}

func TestRepeatedResponseMustEqualFirst(t *testing.T) {
	const first, other = `{"number":0,"receipt":"a"}`, `{"number":0,"receipt":"b"}`
	for _, l := range []*library{stripeGo, azcore} {
		for _, test := range []struct {
			name       string
			dropped    string // the body of a response that the client did not receive
			status     int
			body, want string
		}{
			{"same", first, 201, first, ""},
			{"other body", "", 201, other, "different responses"},
			{"other status", "", 200, first, "different responses"},
			{"other dropped body", other, 201, first, "different responses"},
			{"rejected", "", 409, `{"error":{}}`, "failed when it was repeated"},
		} {
			t.Run(l.name+"/"+test.name, func(t *testing.T) {
				var repeated atomic.Bool
				server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					status, body := 201, first
					if repeated.Swap(true) {
						status, body = test.status, test.body
					}
					w.Header().Set("X-Should-Retry", "false")
					w.Header().Set("Stripe-Should-Retry", "false")
					w.WriteHeader(status)
					fmt.Fprint(w, body)
				}))
				defer server.Close()
				c := &cell{subject: holding, library: l}
				c.client = &client{library: l, addr: server.Listener.Addr().String(), transport: server.Client().Transport, responses: &c.responses}
				c.responses.addRaw([]byte("HTTP/1.1 201 Created\r\n\r\n" + test.dropped))
				c.load(t.Context(), time.Now(), 1)
				c.retryLater(t.Context(), true)
				wantError(t, c.count(map[int]int{0: 1}, nil).violations, test.want)
			})
		}
	}
}

func TestReportFailsAndKeepsPages(t *testing.T) {
	const (
		database = "Database restarts, with `health_path`"
		kill     = "`kill -9` of the proxy"
		slow     = "Service starts slowly, with `health_path`"
	)
	full, short := options{rounds: 3, write: true}, options{rounds: 1, short: true}
	for _, test := range []struct {
		name            string
		options         options
		at              position
		failed, commits int // a later retry succeeds if commits is not zero
		failsAnyway     bool
		want            string
	}{
		{"duplicate", full, position{azcore, database, holding}, 1, 2, false, "committed 2 times"},
		{"published miss", full, position{azcore, database, holding}, 3, 0, false, ""},
		{"larger miss", full, position{azcore, database, holding}, 4, 0, false, "missed by 4"},
		{"other fault", full, position{azcore, slow, holding}, 1, 1, false, "missed by 1"},
		{"other policy", full, position{azcore, database, resending}, 1, 1, false, "missed by 1"},
		{"other library", full, position{azcore, kill, holding}, 1, 1, false, "missed by 1"},
		{"Caddy", full, position{stripeGo, slow, retrying}, 50, 2, false, ""},
		{"clients give up on a busy machine", short, position{stripeGo, kill, holding}, 50, 1, false, ""},
		{"slow probe on a busy machine", short, position{stripeGo, database, holding}, lossLimit, 0, false, ""},
		{"lost spike", short, position{stripeGo, "Traffic spike", holding}, 2 * rejectedInSpike, 0, true, "failed permanently"},
		{"lost outage", short, position{stripeGo, "Database restarts", holding}, lossLimit + 1, 0, true, "failed permanently"},
		{"lost backlog", short, position{stripeGo, slow, holding}, lossLimit + 1, 0, true, "failed permanently"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			pages := []string{readme, details}
			for _, page := range pages {
				wantError(t, os.MkdirAll(filepath.Dir(page), 0o700), "")
				wantError(t, os.WriteFile(page, []byte(begin+end), 0o600), "")
			}
			c := &cell{library: test.at.library, fault: fault{title: test.at.fault}, subject: test.at.subject}
			commits := map[int]int{}
			for number := range test.failed {
				c.operations = append(c.operations, operation{err: errors.New("gave up"), succeededLater: test.commits > 0})
				commits[number] = test.commits
			}
			baseline, r := result{subject: direct}, c.count(commits, nil)
			if test.failsAnyway {
				baseline.failures = r.failures
			}
			tables := []*table{{library: c.library, rounds: test.options.rounds, faults: []fault{c.fault}, results: [][]result{{baseline, r}}}}
			wantError(t, report(tables, test.options), test.want)
			for _, page := range pages {
				text, err := os.ReadFile(page)
				wantError(t, err, "")
				if got, want := string(text) != begin+end, test.options.write && test.want == ""; got != want {
					t.Errorf("%s was written: got %t, want %t", page, got, want)
				}
			}
		})
	}
}

func TestTablesShowAtMostOnce(t *testing.T) {
	f := fault{title: "Crash", inReadme: true}
	crash := &table{library: stripeGo, faults: []fault{f}, results: [][]result{{
		{fault: f, subject: direct, operations: 9, duplicated: 4},
		{fault: f, subject: holding, failed: 3, inFlight: 3, unrecovered: 2, committed: 1},
		{fault: f, subject: releasing, failed: 5},
	}}}

	want := header("Fault", "No proxy", "idemproxy 1.2.0+84cf0df5") + "| Crash | 4 / 0 | 0 / 3 |\n"
	got := crash.excerpt("1.2.0+84cf0df5")
	if !strings.HasPrefix(got, "Ran twice / gave up, out of 9 ") || !strings.HasSuffix(got, want) {
		t.Errorf("got the README's table\n%s\nwant its caption and\n%s", got, want)
	}
	want = "--- |\n| stripe-go | Crash | 3 | 3 | 2 | 1 | met |\n"
	if got := failures([]*table{crash}); !strings.HasSuffix(got, want) {
		t.Errorf("got the failures\n%s\nwant only the row of at most once", got)
	}
}

func TestQuietSiteLossLimit(t *testing.T) {
	for _, test := range []struct {
		remedy string
		lost   int
		want   string
	}{
		{"", 20, ""},
		{"", 21, "failed permanently"},
		{healthPath, 0, ""},
		{healthPath, 1, "failed permanently"},
	} {
		r := result{fault: fault{quiet: true, remedy: test.remedy}, subject: holding, lost: test.lost}
		quiet := &table{library: stripeGo, rounds: 1, results: [][]result{{{subject: direct}, r}}}
		wantError(t, quiet.check(options{}), test.want)
	}
}

// wantError checks that err contains text, or that err is nil if text is empty.
func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if (err == nil) != (text == "") || err != nil && !strings.Contains(err.Error(), text) {
		t.Fatalf("got error %v, want %q", err, text)
	}
}
