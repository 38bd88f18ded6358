package metrics

import (
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Totals is a snapshot of the counters. It is used by the control API.
type Totals struct {
	Routes        map[string]Counts // by rule name; "" holds requests that match no rule
	Store         map[string]Timing // by store operation
	UnmatchedKeys int64
	ErrorsInARow  int64 // see UpstreamResponded
}

// UpstreamResponded counts the latest responses to guarded requests for as long as they are server
// errors.
func (m *Metrics) UpstreamResponded(isServerError bool) {
	if isServerError {
		m.errorsInARow.Add(1)
	} else if m.errorsInARow.Load() != 0 { // a write would make the CPUs contend
		m.errorsInARow.Store(0)
	}
}

// Counts holds the counters of one rule. The maps are keyed by label value.
type Counts struct {
	InFlight        int64            `json:"in_flight"`
	Waiting         int64            `json:"waiting"`
	Requests        map[string]int64 `json:"requests"`
	RecordedErrors  int64            `json:"recorded_errors"` // recorded 5xx responses and matches of error_if
	ReplayedErrors  int64            `json:"replayed_errors"` // replays of a 5xx or a match of error_if, which Requests includes
	Conflicts       map[string]int64 `json:"conflicts"`
	Rejects         map[string]int64 `json:"rejects"`
	UnknownOutcomes map[string]int64 `json:"unknown_outcomes"`
	Would           map[string]int64 `json:"would,omitempty"` // outcomes that enforce mode would have produced; observe mode only
	Overhead        Timing           `json:"overhead"`        // latency added by the proxy and its store
	Upstream        Timing           `json:"upstream"`        // upstream latency
}

// A Timing holds an event count and the total duration of those events.
type Timing struct {
	Count   uint64  `json:"count"`
	Seconds float64 `json:"seconds"`
}

// plus adds the events of a histogram.
func (t Timing) plus(histogram prometheus.Observer) Timing {
	h := read(histogram.(prometheus.Metric)).GetHistogram()
	return Timing{t.Count + h.GetSampleCount(), t.Seconds + h.GetSampleSum()}
}

// Totals returns a snapshot of the counters.
func (m *Metrics) Totals() Totals {
	totals := Totals{Routes: map[string]Counts{}, Store: map[string]Timing{}}
	totals.ErrorsInARow = m.errorsInARow.Load()
	totals.UnmatchedKeys = counterValue(m.UnmatchedKeys)
	for name, o := range m.operations.known {
		totals.Store[string(name)] = Timing{}.plus(o.latency)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	for name, r := range m.routes {
		totals.Routes[name] = r.counts()
	}
	return totals
}

func (r *Route) counts() Counts {
	c := Counts{
		InFlight:        gaugeValue(r.InFlight),
		Requests:        map[string]int64{outcomePassedThrough: counterValue(r.PassedThrough)},
		RecordedErrors:  counterValue(r.RecordedErrors),
		ReplayedErrors:  counterValue(r.ReplayedErrors),
		Conflicts:       r.conflicts.snapshot(),
		Rejects:         r.Rejects.snapshot(),
		UnknownOutcomes: r.UnknownOutcomes.snapshot(),
	}
	for _, w := range r.waits.known {
		c.Waiting += gaugeValue(w.current)
	}
	for name, o := range map[string]outcome{
		outcomeExecuted: r.executed, outcomeReplayed: r.replayed, outcomeRejected: r.rejected,
		outcomeReleased: r.released, outcomeFailed: r.failed,
	} {
		c.Requests[name] = counterValue(o.requests)
		if o.overhead.created.Load() {
			c.Overhead = c.Overhead.plus(o.overhead.get())
		}
	}
	if r.upstream.created.Load() {
		c.Upstream = c.Upstream.plus(r.upstream.get())
	}
	if r.would.created.Load() {
		c.Would = r.would.get().snapshot()
	}
	return c
}

func counterValue(c prometheus.Counter) int64 { return int64(read(c).GetCounter().GetValue()) }

func gaugeValue(g prometheus.Gauge) int64 { return int64(read(g).GetGauge().GetValue()) }

func read(m prometheus.Metric) *dto.Metric {
	var out dto.Metric
	_ = m.Write(&out) // cannot fail for the library's own types
	return &out
}
