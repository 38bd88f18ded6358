package outage

import (
	"cmp"
	"slices"
	"time"

	"idemproxy/internal/server/health"
)

// staleAfter is how long a host is still reported as down after its latest probe. Without traffic
// there are no probes.
const staleAfter = 15 * time.Second

// manyErrorsHint covers the errors that package streak ignores.
const manyErrorsHint = "every response has an error inside a 2xx; check that error_if matches no success; " +
	"if the service answers so while its database is down, set upstream.health_path to a path that checks the database"

// advice returns a suggestion about health_path if the probe has proved useless for h, and
// otherwise "".
func (d *Detector) advice(h *host) string {
	switch {
	case h.state == distrusted && !d.options.DefaultPath:
		return "upstream.health_path fails although a request has succeeded, so outages are not detected until it passes; check the path, and that it accepts the Host of your clients"
	case h.state == distrusted && h.nextProbe.After(h.probeBegan): // a probe has failed since the success
		return "GET / fails although the service works, so outages are not detected; set upstream.health_path"
	case h.failures.falseAlarms == maxFalseAlarms && h.failures.isRecent():
		return "requests keep failing although the probe passes; if a gateway answers it without the service, set upstream.health_path to a path that reaches the service"
	case h.state == up && h.errorsInARow >= manyErrors && h.serverErrors.isRecent():
		return manyErrorsHint
	default:
		return ""
	}
}

// Conditions returns the health conditions "upstream_down" and "probe", if they apply to any host.
func (d *Detector) Conditions() []health.Condition {
	d.mu.Lock()
	defer d.mu.Unlock()
	var outage, probe health.Condition
	if o := d.connect.Load(); o != nil {
		outage = health.Condition{Code: "upstream_down", Since: o.since, Detail: "the upstream accepts no connections or is still starting, so new keys wait and stay free"}
	}
	for _, h := range d.hosts {
		if !d.mayBeGenuine(h) {
			continue
		}
		if h.state == down && time.Since(h.probeBegan) < staleAfter {
			outage = earlier(outage, health.Condition{Code: "upstream_down", Since: h.since, Detail: "the upstream fails its probe, so new keys wait and stay free"})
		}
		if advice := d.advice(h); advice != "" {
			probe = earlier(probe, health.Condition{
				Code: "probe", Since: cmp.Or(h.lastFailure, h.since), Detail: advice,
			})
		}
	}
	return slices.DeleteFunc([]health.Condition{outage, probe}, func(c health.Condition) bool { return c.Code == "" })
}

// earlier returns the condition that began first. a may be zero.
func earlier(a, b health.Condition) health.Condition {
	if a.Code == "" || b.Since.Before(a.Since) {
		return b
	}
	return a
}
