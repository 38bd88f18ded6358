// Package metrics defines idemproxy's Prometheus metrics. It keeps all collectors in a private
// registry. Callers update a simple metric through an exported field, and call a method for an
// event that affects several metrics or needs a conversion.
//
// Label values come only from fixed lists, such as those in [Labels], and from configured rule
// names, never from a client, an upstream, or a store. The configuration therefore determines the
// cardinality. Any unlisted value is counted as "other".
package metrics
