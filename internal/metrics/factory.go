package metrics

import (
	"errors"
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// A factory creates series that have its labels, and registers each family on first use.
type factory struct {
	registry *prometheus.Registry
	labels   prometheus.Labels
}

// register registers family and returns it, or returns the equal family that is already registered.
func register[T prometheus.Collector](f factory, family T) T {
	if known, ok := errors.AsType[prometheus.AlreadyRegisteredError](f.registry.Register(family)); ok {
		return known.ExistingCollector.(T)
	}
	return family
}

// names returns the names of the factory's labels, followed by more.
func (f factory) names(more ...string) []string {
	return append(slices.Sorted(maps.Keys(f.labels)), more...)
}

func (f factory) counterVec(name, help string, labels ...string) *prometheus.CounterVec {
	opts := prometheus.CounterOpts{Name: "idemproxy_" + name, Help: help}
	return register(f, prometheus.NewCounterVec(opts, f.names(labels...))).MustCurryWith(f.labels)
}

func (f factory) counter(name, help string) prometheus.Counter {
	return f.counterVec(name, help).WithLabelValues()
}

// counters returns a counter for each allowed value of label.
func (f factory) counters(name, help, label string, values ...string) *Counters {
	desc := prometheus.NewDesc("idemproxy_"+name, help, f.names(label), nil)
	family := register(f, &counterFamily{desc: desc, pairs: map[string]*dto.LabelPair{}})
	return family.newCounters(f.labels, label, values)
}

func (f factory) gaugeVec(name, help string, labels ...string) *prometheus.GaugeVec {
	opts := prometheus.GaugeOpts{Name: "idemproxy_" + name, Help: help}
	return register(f, prometheus.NewGaugeVec(opts, f.names(labels...))).MustCurryWith(f.labels)
}

func (f factory) gauge(name, help string) prometheus.Gauge {
	return f.gaugeVec(name, help).WithLabelValues()
}

func (f factory) histogram(name, help string, buckets []float64, labels ...string) prometheus.ObserverVec {
	opts := prometheus.HistogramOpts{Name: "idemproxy_" + name, Help: help, Buckets: buckets}
	return register(f, prometheus.NewHistogramVec(opts, f.names(labels...))).MustCurryWith(f.labels)
}
