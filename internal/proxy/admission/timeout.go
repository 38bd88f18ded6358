package admission

import "time"

// timeSpent is how much of outage_timeout a request has used. The store and the upstream each get
// the whole timeout, because a shared database stops one after the other. A pause restarts both,
// because the operator is probably repairing something.
type timeSpent struct {
	since           time.Time // the end of the latest pause
	store, upstream time.Duration
}

// spent returns the request's timeSpent since the latest pause. It stays zero during a pause.
func (w *Waits) spent() *timeSpent {
	since := w.controller.Pauses.LastEnd()
	if !since.Equal(w.used.since) {
		w.used = timeSpent{since: since}
	}
	return &w.used
}

func (s *timeSpent) addStore(began time.Time) { s.store += s.elapsed(began) }

func (s *timeSpent) addUpstream(began time.Time) { s.upstream += s.elapsed(began) }

func (s *timeSpent) elapsed(began time.Time) time.Duration {
	return min(time.Since(began), time.Since(s.since))
}
