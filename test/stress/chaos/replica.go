package main

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// reportDelay is how much later than the change that it describes a log line may be written.
const reportDelay = 100 * time.Millisecond

// A period is a span of time in Unix nanoseconds.
type period struct{ from, to int64 }

// withoutReplica returns the periods in which an instance with the given log reported that it was
// running without a replica.
func withoutReplica(log string) (periods []period) {
	reported := false
	for text := range strings.Lines(log) {
		var line struct {
			Msg  string
			Time time.Time
		}
		_ = json.Unmarshal([]byte(text), &line) // a kill can truncate a line
		switch {
		case line.Msg == "running without a store replica" && !reported:
			periods = append(periods, period{line.Time.Add(-reportDelay).UnixNano(), math.MaxInt64})
			reported = true
		case reported && (line.Msg == "store replicas have caught up" || line.Msg == "serving"):
			periods[len(periods)-1].to = line.Time.UnixNano()
			reported = false
		}
	}
	return periods
}

// hasUnreportedDuplicate reports whether the store has lost a claim although its instance was not
// reporting a missing replica. reports holds the result of withoutReplica for each instance.
func (h *history) hasUnreportedDuplicate(reports [][]period) bool {
	if len(h.executions) < 2 {
		return false
	}
	repeated := h.executions[:len(h.executions)-1]
	return slices.ContainsFunc(repeated, func(e execution) bool {
		a := h.attempts[slices.IndexFunc(h.attempts, func(a attempt) bool { return a.number == e.attempt })]
		return !slices.ContainsFunc(reports[a.instance], func(p period) bool { return p.from <= e.at && a.begin <= p.to })
	})
}

// unreportedErr fails a run in which a key was executed twice without a warning.
func (v *result) unreportedErr() error {
	if v.unreported == 0 {
		return nil
	}
	return fmt.Errorf("%d keys were executed twice although the proxy had not reported a missing replica; see the histories and logs in %s",
		v.unreported, v.artifactDir())
}
