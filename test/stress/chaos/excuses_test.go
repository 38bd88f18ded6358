package main

import "testing"

func TestOnlyAFailoverMayLoseARecord(t *testing.T) {
	outage := event{effect: cutsOffAll, to: 100}
	crash := event{effect: stopsInstance, to: 100}
	for name, c := range map[string]struct {
		replaysEarly             bool
		events                   []event
		contradictory, forgotten bool
	}{
		"no replicas":         {false, []event{outage, crash}, false, false},
		"no store fault":      {true, []event{crash}, false, false},
		"the writer survives": {true, []event{outage}, true, false},
		"the writer exits":    {true, []event{outage, crash}, true, true},
	} {
		h := history{
			attempts:     []attempt{{end: 10, status: 201}, {number: 1, begin: 20, end: 30, status: 409, code: "outcome_unknown"}},
			executions:   []execution{{at: 5}},
			events:       c.events,
			replaysEarly: c.replaysEarly,
		}
		for a, want := range map[anomaly]bool{contradictory: c.contradictory, forgotten: c.forgotten, executedTwice: false} {
			if got := h.tolerates(a); got != want {
				t.Errorf("%s: tolerates %v is %v, want %v", name, a, got, want)
			}
		}
	}
}
