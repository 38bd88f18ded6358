package main

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// A result counts the operations of one cell.
type result struct {
	event   event
	subject subject

	operations int
	retried    int // by the client
	inFlight   int // when a restart's first error reached the client
	duplicated int // committed more than once
	failed     int // the client gave up or got a final error
	committed  int // of the failed ones

	violations error // of idemproxy's promises, or of the test's own assumptions
}

// count compares what the client saw with the payments that the service committed.
func count(e event, s subject, operations []operation, payments []payment, restarts []time.Time) result {
	r := result{event: e, subject: s, operations: len(operations)}
	effects := map[int]int{}
	for _, p := range payments {
		effects[p.Number]++
	}
	errorTimes := firstErrors(operations, restarts)
	for number, o := range operations {
		inFlight := slices.ContainsFunc(errorTimes, o.inFlightAt)
		if inFlight {
			r.inFlight++
		}
		if len(o) > 1 {
			r.retried++
		}
		if effects[number] > 1 {
			r.duplicated++
		}
		if !o.succeeded() {
			r.failed++
			r.committed += min(effects[number], 1)
		}
		if problem := violation(s, o, effects[number], inFlight); problem != "" {
			r.violations = errors.Join(r.violations,
				fmt.Errorf("%s / %s: payment %d %s%s", e.title, s.title, number, problem, o.history(restarts[0])))
		}
	}
	return r
}

// violation describes what is unacceptable about an operation, or returns "".
func violation(s subject, o operation, effects int, inFlight bool) string {
	switch {
	case o.succeeded() && effects == 0:
		return "succeeded but was not committed"
	case s.proxy == idemproxy && effects > 1:
		return fmt.Sprintf("was committed %d times", effects)
	case s.policy == "resend" && !o.succeeded():
		return "failed"
	case s.policy == "hold" && !o.succeeded() && !inFlight:
		return "failed although it was not in flight when the first error arrived"
	default:
		return ""
	}
}

// firstErrors returns when the first error after each restart reached the client, if any did.
func firstErrors(operations []operation, restarts []time.Time) []time.Time {
	var all, first []time.Time
	for _, a := range slices.Concat(operations...) {
		if !a.succeeded {
			all = append(all, a.ended)
		}
	}
	slices.SortFunc(all, time.Time.Compare)
	for _, restart := range restarts {
		if i := slices.IndexFunc(all, restart.Before); i >= 0 {
			first = append(first, all[i])
		}
	}
	return first
}

func (o operation) inFlightAt(t time.Time) bool {
	return slices.ContainsFunc(o, func(a attempt) bool { return !a.sent.After(t) && !a.ended.Before(t) })
}

// history lists the attempts, with times relative to origin.
func (o operation) history(origin time.Time) (text string) {
	for _, a := range o {
		text += fmt.Sprintf("\n  %.3fs to %.3fs: %s", a.sent.Sub(origin).Seconds(), a.ended.Sub(origin).Seconds(), a.response)
	}
	return text
}
