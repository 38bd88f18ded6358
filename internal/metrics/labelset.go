package metrics

// A labelSet holds one metric for each allowed value of a family's last label. The metrics are
// created up front, so that rate() sees an initial zero and updates need no Prometheus label
// lookup.
type labelSet[T any] struct {
	known  map[string]T
	create func(value string) T
}

func newLabelSet[T any](create func(value string) T, values ...string) labelSet[T] {
	s := labelSet[T]{make(map[string]T, len(values)), create}
	for _, v := range values {
		s.known[v] = create(v)
	}
	return s
}

// get returns the metric for value, or the metric for "other" if value is not in the set.
func (s labelSet[T]) get(value string) T {
	if m, ok := s.known[value]; ok {
		return m
	}
	return s.create(other)
}
