package limits

import "golang.org/x/sync/semaphore"

const (
	// observationOverhead approximates an observation's memory without its header and bodies, in
	// bytes.
	observationOverhead = 16 << 10
	// observedPerParser is the total size, in bytes, of the observations that may be pending for
	// each parser. Parsing takes time in proportion to size, so it also limits the delay that they
	// cause to other requests.
	observedPerParser = 1 << 20
	// minObservations is the number of observations that fit, however large they are.
	minObservations = 8
)

// Observations limits the requests of mode: observe that have been answered but not yet examined.
// Their clients have moved on, so nothing else would keep them from piling up behind a busy parser
// or a slow store. It is safe for concurrent use.
type Observations struct {
	capacity int64 // in bytes
	pending  *semaphore.Weighted
}

// NewObservations returns the limit that fits p.
func NewObservations(p *Parsers) *Observations {
	capacity := int64(cap(p.medium)) * observedPerParser
	return &Observations{capacity, semaphore.NewWeighted(capacity)}
}

// TryBegin reports whether there is capacity for an observation whose header and bodies take size
// bytes. If so, the caller must call end when the observation is over. It never blocks.
func (o *Observations) TryBegin(size int64) (end func(), ok bool) {
	size = min(observationOverhead+size, o.capacity/minObservations)
	if !o.pending.TryAcquire(size) {
		return nil, false
	}
	return func() { o.pending.Release(size) }, true
}
