package metrics

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Counters holds one counter for each allowed value of a label. All of them are exported from the
// start, so that rate() sees an initial zero.
//
// A route has about a hundred such counters. Each takes one word here, and several hundred bytes in
// a prometheus.CounterVec.
type Counters struct {
	desc    *prometheus.Desc
	common  prometheus.Labels // the other labels
	values  []*dto.LabelPair  // the allowed values, followed by "other"
	counts  []atomic.Uint64   // parallel to values
	created time.Time
}

// Inc increments the counter for value, or the one for "other" if value is not allowed.
func (c *Counters) Inc(value string) { c.add(value, 1) }

func (c *Counters) add(value string, n uint64) { c.counts[c.index(value)].Add(n) }

func (c *Counters) allows(value string) bool { return c.index(value) < len(c.values)-1 }

func (c *Counters) index(value string) int {
	for i, pair := range c.values {
		if pair.GetValue() == value {
			return i
		}
	}
	return len(c.values) - 1
}

// exported returns the number of series, which includes "other" only after it was used.
func (c *Counters) exported() int {
	if last := len(c.counts) - 1; c.counts[last].Load() == 0 {
		return last
	}
	return len(c.counts)
}

// snapshot returns the counts by label value.
func (c *Counters) snapshot() map[string]int64 {
	counts := make(map[string]int64, len(c.values))
	for i := range c.exported() {
		counts[c.values[i].GetValue()] = int64(c.counts[i].Load())
	}
	return counts
}

// collect sends c's series. They share what they have in common, because a scrape holds all series
// in memory.
func (c *Counters) collect(out chan<- prometheus.Metric) {
	var common []*dto.LabelPair
	for name, value := range c.common {
		common = append(common, &dto.LabelPair{Name: &name, Value: &value})
	}
	zero := &dto.Counter{Value: new(0.0), CreatedTimestamp: timestamppb.New(c.created)}

	all := make([]series, c.exported())
	for i := range all {
		s := &all[i]
		*s = series{c.desc, slices.Concat(common, c.values[i:i+1]), zero}
		slices.SortFunc(s.labels, func(a, b *dto.LabelPair) int { return strings.Compare(a.GetName(), b.GetName()) })
		if n := c.counts[i].Load(); n > 0 {
			s.counter = &dto.Counter{Value: new(float64(n)), CreatedTimestamp: zero.GetCreatedTimestamp()}
		}
		out <- s
	}
}

// A series is a snapshot of one counter. It implements prometheus.Metric.
type series struct {
	desc    *prometheus.Desc
	labels  []*dto.LabelPair // sorted by name
	counter *dto.Counter
}

func (s *series) Desc() *prometheus.Desc { return s.desc }

func (s *series) Write(out *dto.Metric) error {
	out.Label = s.labels
	out.Counter = s.counter
	return nil
}

// A counterFamily holds all Counters of one metric. It implements prometheus.Collector.
type counterFamily struct {
	desc *prometheus.Desc

	mu      sync.Mutex
	pairs   map[string]*dto.LabelPair // for Counters.values, by value
	members []*Counters               // only appended to
}

// newCounters adds a member that has the common labels, and the given values of one more label.
func (f *counterFamily) newCounters(common prometheus.Labels, label string, values []string) *Counters {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := &Counters{
		desc: f.desc, common: common, created: time.Now(),
		values: make([]*dto.LabelPair, 0, len(values)+1), counts: make([]atomic.Uint64, len(values)+1),
	}
	for _, value := range append(slices.Clip(values), other) {
		if f.pairs[value] == nil {
			f.pairs[value] = &dto.LabelPair{Name: new(label), Value: new(value)}
		}
		c.values = append(c.values, f.pairs[value])
	}
	f.members = append(f.members, c)
	return c
}

func (f *counterFamily) Describe(out chan<- *prometheus.Desc) { out <- f.desc }

func (f *counterFamily) Collect(out chan<- prometheus.Metric) {
	f.mu.Lock()
	members := f.members
	f.mu.Unlock()
	for _, c := range members {
		c.collect(out)
	}
}
