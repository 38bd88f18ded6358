package metrics

// A labelSet holds one metric for each allowed value of a family's last label. The metrics are
// created up front, so that rate() sees an initial zero and updates need no Prometheus label
// lookup.
type labelSet[V ~string, T any] struct {
	known  map[V]T
	create func(value V) T
}

func newLabelSet[V ~string, T any](create func(value V) T, values ...V) labelSet[V, T] {
	s := labelSet[V, T]{make(map[V]T, len(values)), create}
	for _, v := range values {
		s.known[v] = create(v)
	}
	return s
}

// get returns the metric for value, or the metric for "other" if value is not in the set.
func (s labelSet[V, T]) get(value V) T {
	if m, ok := s.known[value]; ok {
		return m
	}
	return s.create(other)
}
