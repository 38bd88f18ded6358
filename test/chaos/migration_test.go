package main

import (
	"testing"
	"time"
)

func TestRolloutExcusesOnlyUnsettledAttempts(t *testing.T) {
	const second = int64(time.Second)
	var (
		drained = event{fault: fault{effect: replacesInstance}, from: 10 * second, to: 11 * second}
		killed  = event{fault: fault{effect: stopsInstance}, from: 10 * second, to: 11 * second}
		outage  = event{fault: fault{effect: cutsOffAll}, from: second, to: 2 * second}
	)
	for name, c := range map[string]struct {
		attempt attempt
		events  []event
		excused bool
	}{
		"long before a drain":   {attempt{}, []event{drained}, false},
		"long before a kill":    {attempt{}, []event{killed}, true},
		"just before a drain":   {attempt{begin: 9 * second, end: 9 * second}, []event{drained}, true},
		"just before an outage": {attempt{}, []event{outage, drained}, true},
		"slow":                  {attempt{end: second}, []event{drained}, true},
		"after a drain":         {attempt{begin: 12 * second, end: 13 * second}, []event{drained}, false},
	} {
		if got := exitedAfter(c.events, c.attempt); got != c.excused {
			t.Errorf("%s: excused = %v, want %v", name, got, c.excused)
		}
	}
}
