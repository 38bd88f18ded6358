package metrics

import (
	"fmt"

	dto "github.com/prometheus/client_model/go"
)

// Totals is a snapshot of the counters. It is used by the control API.
type Totals struct {
	Routes        map[string]Counts // by rule name; "" holds requests that match no rule
	Store         map[string]Timing // by store operation
	UnmatchedKeys int64
}

// Counts holds the counters of one rule. The maps are keyed by label value.
type Counts struct {
	InFlight        int64            `json:"in_flight"`
	Waiting         int64            `json:"waiting"`
	Requests        map[string]int64 `json:"requests"`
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

func (t Timing) plus(h *dto.Histogram) Timing {
	return Timing{t.Count + h.GetSampleCount(), t.Seconds + h.GetSampleSum()}
}

// Totals returns a snapshot of the counters. It costs as much as a scrape.
func (m *Metrics) Totals() (Totals, error) {
	families, err := m.registry.Gather()
	if err != nil {
		return Totals{}, fmt.Errorf("gather counters: %w", err)
	}

	totals := Totals{Routes: map[string]Counts{}, Store: map[string]Timing{}}
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			route, labelValue := "", ""
			for _, label := range metric.GetLabel() {
				if label.GetName() == "route" {
					route = label.GetValue()
				} else {
					labelValue = label.GetValue()
				}
			}

			name := family.GetName()
			switch name {
			case "idemproxy_store_duration_seconds":
				totals.Store[labelValue] = Timing{}.plus(metric.GetHistogram())
			case "idemproxy_unmatched_keys_total":
				totals.UnmatchedKeys = int64(metric.GetCounter().GetValue())
			default:
				totals.Routes[route] = totals.Routes[route].with(name, labelValue, metric)
			}
		}
	}
	return totals, nil
}

func (c Counts) with(family, labelValue string, metric *dto.Metric) Counts {
	value := int64(metric.GetCounter().GetValue() + metric.GetGauge().GetValue())
	count := func(counts *map[string]int64) {
		if *counts == nil {
			*counts = map[string]int64{}
		}
		(*counts)[labelValue] = value
	}
	switch family {
	case "idemproxy_in_flight":
		c.InFlight = value
	case "idemproxy_waiting":
		c.Waiting += value
	case "idemproxy_requests_total":
		count(&c.Requests)
	case "idemproxy_replayed_errors_total":
		c.ReplayedErrors = value
	case "idemproxy_conflicts_total":
		count(&c.Conflicts)
	case "idemproxy_rejects_total":
		count(&c.Rejects)
	case "idemproxy_unknown_outcomes_total":
		count(&c.UnknownOutcomes)
	case "idemproxy_observed_requests_total":
		count(&c.Would)
	case "idemproxy_overhead_seconds":
		c.Overhead = c.Overhead.plus(metric.GetHistogram())
	case "idemproxy_upstream_duration_seconds":
		c.Upstream = c.Upstream.plus(metric.GetHistogram())
	}
	return c
}
