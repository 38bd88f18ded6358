package main

import (
	"slices"
	"testing"
)

func TestReconcilingAnomalies(t *testing.T) {
	recovered := func(digest, execution uint64) attempt {
		return attempt{status: 201, digest: digest, replay: true, reconciled: true, item: item{Execution: execution}}
	}
	var (
		fresh   = attempt{status: 201, digest: 1}
		replay  = attempt{status: 201, digest: 1, replay: true}
		altered = attempt{status: 201, digest: 1, header: 2, replay: true}
		timeout = attempt{status: 504, code: "upstream_timeout"}
		held    = attempt{status: 409, code: "outcome_unknown", shouldRetry: true}
		running = attempt{status: 409, code: "in_progress"}
		own     = recovered(7, 1)
		outage  = []event{{effect: cutsOffAll, to: 100}}
	)
	for name, c := range map[string]struct {
		attempts []attempt // the attempts run one after another
		executed []int     // indexes of the executed attempts
		events   []event
		want     []anomaly
	}{
		"recovered":                 {[]attempt{timeout, held, own, own}, []int{0}, nil, nil},
		"forwarded again":           {[]attempt{timeout, held, fresh, replay}, []int{2}, nil, []anomaly{executedTwice}},
		"never executed":            {[]attempt{timeout, held}, nil, nil, nil},
		"still unknown":             {[]attempt{timeout, held}, []int{0}, nil, nil},
		"delivered, not recorded":   {[]attempt{fresh, own}, []int{0}, outage, nil},
		"recovered, not recorded":   {[]attempt{timeout, own, recovered(8, 1)}, []int{0}, outage, nil},
		"executed again":            {[]attempt{timeout, fresh, replay}, []int{0, 1}, nil, []anomaly{executedTwice}},
		"another operation's item":  {[]attempt{timeout, recovered(7, 2)}, []int{0}, nil, []anomaly{changed}},
		"item without execution":    {[]attempt{timeout, own}, nil, nil, []anomaly{changed}},
		"results of two lookups":    {[]attempt{timeout, own, recovered(8, 1)}, []int{0}, nil, []anomaly{changed}},
		"overwritten by a holder":   {[]attempt{{}, own, replay}, []int{0}, nil, []anomaly{changed}},
		"record replaced":           {[]attempt{fresh, own}, []int{0}, nil, []anomaly{forgotten}},
		"replayed, lost, recovered": {[]attempt{fresh, replay, own, own}, []int{0}, outage, []anomaly{forgotten}},
		"lost and held":             {[]attempt{fresh, replay, held, own}, []int{0}, outage, []anomaly{forgotten, contradictory}},
		"lookup on a former master": {[]attempt{fresh, replay, own, replay}, []int{0}, outage, []anomaly{contradictory}},
		"lost record returns":       {[]attempt{fresh, replay, own, replay}, []int{0}, nil, []anomaly{changed}},
		"altered, then lost":        {[]attempt{fresh, altered, own}, []int{0}, outage, []anomaly{changed, contradictory}},
		"lost, then two lookups":    {[]attempt{fresh, own, recovered(8, 1)}, []int{0}, nil, []anomaly{changed, forgotten}},
		"held after recovery":       {[]attempt{timeout, own, held}, []int{0}, nil, []anomaly{contradictory}},
		"in progress forever":       {[]attempt{timeout, running}, []int{0}, nil, []anomaly{stuck}},
	} {
		h := history{reconciles: true, events: c.events}
		for i, a := range c.attempts {
			a.number, a.begin, a.end = i, int64(10*i), int64(10*i+5)
			h.attempts = append(h.attempts, a)
		}
		for _, i := range c.executed {
			h.executions = append(h.executions, execution{attempt: i, at: int64(10*i + 2), digest: 1})
		}
		if got := h.anomalies(); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// A replay that overlaps a reconciled response doesn't show that the record was lost first.
func TestReplayDuringReconciliationIsChanged(t *testing.T) {
	h := history{reconciles: true, executions: []execution{{digest: 1}}, attempts: []attempt{
		{number: 1, begin: 10, end: 30, status: 201, digest: 1, replay: true},
		{number: 2, begin: 20, end: 40, status: 201, digest: 7, replay: true, reconciled: true, item: item{Execution: 1}},
	}}
	if got, want := h.anomalies(), []anomaly{changed}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestShareOfMissedKeys(t *testing.T) {
	for r, passes := range map[reconciliation]bool{
		{keys: 50_000, recovered: 1, missed: 50, absent: 5000}: true,
		{keys: 50_000, recovered: 1, missed: 51}:               false,
		{keys: 500, missed: 1}:                                 true,
		{keys: 1000}:                                           false,
	} {
		if err := r.err(); (err == nil) != passes {
			t.Errorf("%v: got error %v", &r, err)
		}
	}
}
