package metrics

// Outcomes counts the requests of one rule by outcome.
type Outcomes struct {
	Executed      int64 `json:"executed,omitempty"`
	Replayed      int64 `json:"replayed,omitempty"`
	PassedThrough int64 `json:"passed_through,omitempty"`
	Rejected      int64 `json:"rejected,omitempty"`
	Released      int64 `json:"released,omitempty"`
	Failed        int64 `json:"failed,omitempty"`
}

// Sub returns the requests that were counted since an earlier snapshot.
func (o Outcomes) Sub(earlier Outcomes) Outcomes {
	return Outcomes{
		o.Executed - earlier.Executed, o.Replayed - earlier.Replayed, o.PassedThrough - earlier.PassedThrough,
		o.Rejected - earlier.Rejected, o.Released - earlier.Released, o.Failed - earlier.Failed,
	}
}

// Outcomes returns a snapshot of the request counters by rule name. It is much cheaper than Totals.
func (m *Metrics) Outcomes() map[string]Outcomes {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := make(map[string]Outcomes, len(m.routes))
	for name, r := range m.routes {
		all[name] = Outcomes{
			counterValue(r.executed.requests), counterValue(r.replayed.requests), counterValue(r.PassedThrough),
			counterValue(r.rejected.requests), counterValue(r.released.requests), counterValue(r.failed.requests),
		}
	}
	return all
}
