package proxy

import (
	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/admission"
	"idemproxy/internal/proxy/recovery"
	"idemproxy/internal/proxy/replayauth"
	"idemproxy/internal/proxy/warning"
)

// MetricLabels returns the label values that a Proxy reports.
func MetricLabels() metrics.Labels {
	l := metrics.Labels{
		Rejects:      metrics.Values(rejection.ReplayDenied),
		Causes:       metrics.Values(dedup.UnknownCauses()...),
		Waits:        map[string][]string{},
		Lookups:      metrics.Values(recovery.LookupResults()...),
		LookupChecks: metrics.Values(append(recovery.LookupResults(), recovery.LookupFailing)...),
		ReplayAuths:  metrics.Values(replayauth.Results()...),
		Warnings:     warning.Reasons(),
		Bypasses:     warning.BypassReasons(),
	}
	for _, reason := range rejection.Reasons() {
		switch {
		case reason.IsConflict():
			l.Conflicts = append(l.Conflicts, string(reason))
		case reason.IsFailure():
			l.Failures = append(l.Failures, string(reason))
		default:
			l.Rejects = append(l.Rejects, string(reason))
		}
	}
	for obstacle, results := range admission.WaitResults() {
		l.Waits[string(obstacle)] = metrics.Values(results...)
	}
	return l
}
