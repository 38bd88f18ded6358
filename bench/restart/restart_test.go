package main

import (
	"testing"
	"time"
)

func TestReadmeHasMarkers(t *testing.T) {
	if _, _, err := cut("../../" + readme); err != nil {
		t.Fatal(err)
	}
}

func TestCount(t *testing.T) {
	at := time.UnixMilli
	try := func(sent, ended int64, succeeded bool) attempt {
		return attempt{sent: at(sent), ended: at(ended), succeeded: succeeded}
	}
	restarts := []time.Time{at(100), at(1000)}
	retried := operation{try(50, 110, false), try(600, 650, true)} // gets the first error
	none, hold, resend := subjects[0], subjects[2], subjects[3]
	for _, test := range []struct {
		name               string
		subject            subject
		operation          operation
		effects            int
		duplicated, failed int
		violates           bool
	}{
		{"duplicate without a proxy", none, retried, 2, 1, 0, false},
		{"duplicate with hold", hold, retried, 2, 1, 0, true},
		{"duplicate with resend", resend, retried, 2, 1, 0, true},
		{"success without an effect", none, retried, 0, 0, 0, true},
		{"hold loses a request in flight", hold, operation{try(105, 120, false)}, 1, 0, 1, false},
		{"hold loses a later request", hold, operation{try(115, 120, false)}, 0, 0, 1, true},
		{"hold loses a request in the next restart", hold, operation{try(1010, 1020, false)}, 0, 0, 1, false},
		{"hold loses a request before a restart", hold, operation{try(10, 20, false)}, 0, 0, 1, true},
		{"resend loses a request in flight", resend, operation{try(105, 120, false)}, 1, 0, 1, true},
	} {
		payments := []payment{{Number: 0}}
		for range test.effects {
			payments = append(payments, payment{Number: 1})
		}
		r := count(events[0], test.subject, []operation{retried, test.operation}, payments, restarts)
		if r.duplicated != test.duplicated || r.failed != test.failed || (r.violations != nil) != test.violates {
			t.Errorf("%s: got %d duplicated, %d failed, and violations %v", test.name, r.duplicated, r.failed, r.violations)
		}
	}
}
