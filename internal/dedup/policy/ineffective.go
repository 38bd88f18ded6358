package policy

import (
	"slices"

	"idemproxy/internal/setting"
)

// IneffectiveSettings returns the non-default settings that have no effect because they depend on a
// disabled setting. Paths are relative to the rule.
func (r *Rule) IneffectiveSettings() setting.Errors {
	var errs setting.Errors
	defaults := DefaultRule()
	if r.MaxInFlightWait != defaults.MaxInFlightWait && r.InFlight == InFlightReject {
		errs.Add("in_flight_wait", `has no effect while in_flight is "reject"`)
	}
	if r.ReplayAuth.Timeout != defaults.ReplayAuth.Timeout && r.ReplayAuth.URL == "" {
		errs.Add("replay_auth.timeout", "has no effect without replay_auth.url")
	}
	r.ineffectiveIdentitySettings(&errs)

	if r.Reconcile.Status != defaults.Reconcile.Status && r.OnUnknownOutcome != UnknownReconcile {
		errs.Add("reconcile.status", needsReconcile)
	}
	if r.UnknownTTL != 0 && r.OnUnknownOutcome == UnknownRelease {
		errs.Add("unknown_ttl", `has no effect while on_unknown_outcome is "release"`)
	}
	if r.CORS.Credentials && len(r.CORS.Origins) == 0 {
		errs.Add("cors.credentials", "has no effect without cors.origins")
	}
	r.ineffectiveResponseSettings(&errs)
	r.ineffectiveFingerprintSettings(&errs)
	return errs
}

func (r *Rule) ineffectiveIdentitySettings(errs *setting.Errors) {
	defaults := DefaultRule()
	if r.Identity.OnMissing != defaults.Identity.OnMissing && !r.hasIdentity() {
		errs.Add("identity.on_missing", "has no effect unless identity.headers, identity.from, or identity.jwt is set")
	}
	if r.Identity.JWT.OnInvalid != defaults.Identity.JWT.OnInvalid && r.Identity.JWT.Claim == "" {
		errs.Add("identity.jwt.on_invalid", "has no effect without identity.jwt.claim")
	}
	if r.MaxScopeLength != defaults.MaxScopeLength && !r.IdentifiesClients() {
		errs.Add("max_scope_length", "has no effect unless a client identity or tenant_header is configured")
	}
}

// ineffectiveResponseSettings reports the settings that apply only to fully recorded responses.
func (r *Rule) ineffectiveResponseSettings(errs *setting.Errors) {
	if r.RecordResponse != RecordStatus {
		return
	}
	const message = `has no effect while record_response is "status", because no headers or body are recorded`
	errs.Require(r.MaxResponseBody == DefaultRule().MaxResponseBody, "max_response_body", message)
	errs.Require(len(r.DropResponseHeaders) == 0, "drop_response_headers", message)
	if r.EventIDs {
		errs.Add("event_ids", message)
	}
}

func (r *Rule) ineffectiveFingerprintSettings(errs *setting.Errors) {
	defaults := DefaultRule()
	f := r.Fingerprint
	compares := r.UsesFingerprint() && slices.Contains(f.Parts, PartBody)
	if f.Body != defaults.Fingerprint.Body && !compares {
		errs.Add("fingerprint.body", "has no effect because the fingerprint does not cover the body")
	}
	if !r.UsesFingerprint() && !slices.Equal(f.Parts, defaults.Fingerprint.Parts) {
		errs.Add("fingerprint.parts", "has no effect while fingerprint.enabled is false")
	}
	if !f.Enabled && r.MismatchStatus != defaults.MismatchStatus {
		errs.Add("mismatch_status", "has no effect while fingerprint.enabled is false, because key reuse is not detected")
	}
}
