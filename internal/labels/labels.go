// Package labels gathers the values of the metrics' labels from the packages that define them.
// Package metrics can't do that itself, because most of those packages import it.
package labels

import (
	"idemproxy/internal/control"
	"idemproxy/internal/control/keyadmin"
	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/admission"
	"idemproxy/internal/proxy/recovery"
	"idemproxy/internal/proxy/replayauth"
	"idemproxy/internal/proxy/warning"
)

// All returns the argument for metrics.New.
func All() metrics.Labels {
	l := metrics.Labels{
		Rejects:      toStrings(rejection.ReplayDenied),
		Causes:       toStrings(dedup.UnknownCauses()...),
		Waits:        map[string][]string{},
		Lookups:      toStrings(recovery.LookupResults()...),
		LookupChecks: toStrings(append(recovery.LookupResults(), recovery.LookupFailing)...),
		ReplayAuths:  toStrings(replayauth.Results()...),
		Warnings:     warning.Reasons(),
		Bypasses:     warning.BypassReasons(),
		Reloads:      toStrings(control.ReloadResults()...),
		Actions:      toStrings(keyadmin.ActionResolve, keyadmin.ActionPurge),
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
		l.Waits[string(obstacle)] = toStrings(results...)
	}
	return l
}

func toStrings[T ~string](values ...T) []string {
	all := make([]string, len(values))
	for i, v := range values {
		all[i] = string(v)
	}
	return all
}
