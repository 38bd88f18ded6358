package policy

import (
	"slices"

	"idemproxy/internal/setting"
)

// An effectChecker collects the settings of one rule that have no effect.
type effectChecker struct {
	rule        *Rule
	defaults    Rule // a setting that has its default value is never reported
	ineffective setting.Errors
}

// IneffectiveSettings returns the non-default settings that have no effect because they depend on a
// disabled setting. Paths are relative to the rule.
func (r *Rule) IneffectiveSettings() setting.Errors {
	c := effectChecker{rule: r, defaults: DefaultRule()}
	if r.MaxInFlightWait != c.defaults.MaxInFlightWait && r.InFlight == InFlightReject {
		c.ineffective.Add("in_flight_wait", `has no effect while in_flight is "reject"`)
	}
	if r.ReplayAuth.Timeout != c.defaults.ReplayAuth.Timeout && r.ReplayAuth.URL == "" {
		c.ineffective.Add("replay_auth.timeout", "has no effect without replay_auth.url")
	}
	c.checkIdentity()

	if r.Reconcile.Status != c.defaults.Reconcile.Status && r.OnUnknownOutcome != UnknownReconcile {
		c.ineffective.Add("reconcile.status", needsReconcile)
	}
	if r.UnknownTTL != 0 && r.OnUnknownOutcome == UnknownRelease {
		c.ineffective.Add("unknown_ttl", `has no effect while on_unknown_outcome is "release"`)
	}
	if r.CORS.Credentials && len(r.CORS.Origins) == 0 {
		c.ineffective.Add("cors.credentials", "has no effect without cors.origins")
	}
	c.checkResponses()
	c.checkFingerprint()
	return c.ineffective
}

func (c *effectChecker) checkIdentity() {
	r := c.rule
	if r.Identity.OnMissing != c.defaults.Identity.OnMissing && !r.hasIdentity() {
		c.ineffective.Add("identity.on_missing", "has no effect unless identity.headers, identity.from, or identity.jwt is set")
	}
	if r.Identity.JWT.OnInvalid != c.defaults.Identity.JWT.OnInvalid && r.Identity.JWT.Claim == "" {
		c.ineffective.Add("identity.jwt.on_invalid", "has no effect without identity.jwt.claim")
	}
	if r.MaxScopeLength != c.defaults.MaxScopeLength && !r.IdentifiesClients() {
		c.ineffective.Add("max_scope_length", "has no effect unless a client identity or tenant_header is configured")
	}
}

// checkResponses reports the settings that apply only to fully recorded responses.
func (c *effectChecker) checkResponses() {
	r := c.rule
	if r.RecordResponse != RecordStatus {
		return
	}
	const message = `has no effect while record_response is "status", because no headers or body are recorded`
	c.ineffective.Require(r.MaxResponseBody == c.defaults.MaxResponseBody, "max_response_body", message)
	c.ineffective.Require(len(r.DropResponseHeaders) == 0, "drop_response_headers", message)
	if r.EventIDs {
		c.ineffective.Add("event_ids", message)
	}
}

func (c *effectChecker) checkFingerprint() {
	r := c.rule
	f := r.Fingerprint
	compares := r.UsesFingerprint() && slices.Contains(f.Parts, PartBody)
	if f.Body != c.defaults.Fingerprint.Body && !compares {
		c.ineffective.Add("fingerprint.body", "has no effect because the fingerprint does not cover the body")
	}
	if !r.UsesFingerprint() && !slices.Equal(f.Parts, c.defaults.Fingerprint.Parts) {
		c.ineffective.Add("fingerprint.parts", "has no effect while fingerprint.enabled is false")
	}
	if !f.Enabled && r.MismatchStatus != c.defaults.MismatchStatus {
		c.ineffective.Add("mismatch_status", "has no effect while fingerprint.enabled is false, because key reuse is not detected")
	}
}
