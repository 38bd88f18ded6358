// Package metrics defines idemproxy's Prometheus metrics. It keeps all collectors in a private
// registry and provides one method per event, so callers do not deal with metric names, labels, or
// units.
//
// Label values come only from fixed lists in this package and from configured rule names, never
// from a client, an upstream, or a store. The configuration therefore determines the cardinality.
// Any unlisted value is counted as "other".
package metrics
