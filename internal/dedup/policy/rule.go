// Package policy defines the rules of routes, and computes the key, scope and fingerprint of a request.
// It performs no I/O.
package policy

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/config/setting"
)

// A Rule is the idempotency policy of a route: which requests it guards, what makes
// two of them the same operation, and what is done with their responses. The yaml tags
// are the names of the configuration; DefaultRule has the defaults, Validate the checks.
type Rule struct {
	// Name labels the rule in metrics, logs and `explain`.
	Name string `yaml:"name"`
	// Methods are the request methods the rule applies to.
	Methods []string `yaml:"methods"`
	// Host limits the rule to requests for this host; empty means every host.
	Host string `yaml:"host"`
	// Path is a pattern of net/http (ServeMux), matched on the cleaned path.
	Path string `yaml:"path"`
	// Query limits the rule to requests with these parameters, in the query or as fields of a form.
	Query map[string]string `yaml:"query"`
	// Headers limits the rule to requests with these headers.
	Headers map[string]string `yaml:"headers"`
	// Mode is what the rule does.
	Mode Mode `yaml:"mode"`

	// HeaderName are the request headers that carry the key, each an alias of the others; none if all keys are derived.
	HeaderName Names `yaml:"header_name"`
	// TTL is how long a record is kept after its completion, and how long a key is held after its outcome
	// became unknown.
	TTL time.Duration `yaml:"ttl"`
	// Lease is how long a claim lives without renewal; after that the outcome is unknown. The proxy renews it at
	// a third of this time while the request runs. If nobody sets it and the ttl is below 1m, it is half of the
	// ttl.
	Lease time.Duration `yaml:"lease"`
	// ResponseTimeout overrides upstream.response_timeout for this route; 0 means no override.
	ResponseTimeout time.Duration `yaml:"response_timeout"`
	// MissingHeader is what becomes of a request without a key.
	MissingHeader MissingHeader `yaml:"missing_header"`
	// KeyFrom says where the keys of clients that send none come from, tried in order.
	KeyFrom []KeySource `yaml:"key_from"`
	// MaxKeyLength bounds a key, in bytes.
	MaxKeyLength int `yaml:"max_key_length"`
	// MaxScopeLength bounds each identity and tenant value, in bytes.
	MaxScopeLength int `yaml:"max_scope_length"`

	// Version is part of the store key: changing it forgets all earlier records.
	Version string `yaml:"version"`
	// TenantHeader names the header with the client's tenant; empty means no tenants.
	TenantHeader string `yaml:"tenant_header"`
	// RequireTenant refuses a request without its tenant; not set means yes.
	RequireTenant *bool `yaml:"require_tenant"`
	// IdentityHeader is short for identity.headers with this one.
	IdentityHeader string `yaml:"identity_header"`
	// Identity says who a client is: one key of two clients is two operations.
	Identity Identity `yaml:"identity"`
	// ScopeByRoute makes one key on two routes two operations.
	ScopeByRoute bool `yaml:"scope_by_route"`
	// MaxLiveKeysPerScope bounds the claims and records that one scope has at a time;
	// 0 means no bound.
	MaxLiveKeysPerScope int `yaml:"max_live_keys_per_scope"`

	// Fingerprint says what makes two requests with one key the same request.
	Fingerprint FingerprintRule `yaml:"fingerprint"`
	// MismatchStatus is the status for a key that was used for another request.
	MismatchStatus int `yaml:"mismatch_status"`
	// ReplayScopeHeaders are request headers whose values must be those of the first
	// request for its response to be replayed.
	ReplayScopeHeaders []string `yaml:"replay_scope_headers"`
	// ReplayAuth asks a service whether a client may still have a response.
	ReplayAuth ReplayAuth `yaml:"replay_auth"`
	// InFlight is what becomes of a request whose key is being executed.
	InFlight InFlight `yaml:"in_flight"`
	// WaitTimeout is how long a request waits for the response of the one that is being
	// executed, with in_flight: wait.
	WaitTimeout time.Duration `yaml:"wait_timeout"`
	// OnUnknownOutcome is what becomes of a key whose request may have been executed.
	OnUnknownOutcome UnknownOutcome `yaml:"on_unknown_outcome"`
	// ReleaseStatuses are the responses that mean "not processed": the key is freed.
	ReleaseStatuses []StatusSet `yaml:"release_statuses"`
	// ReleaseRedirects are paths such as /login. A redirect to exactly one of them, on any host and with any
	// query, means "not processed", and the key is freed. Don't set it if the service also redirects there after
	// it has acted, as many do after a registration, a new password or a guest's order: these would run twice.
	ReleaseRedirects []string `yaml:"release_redirects"`
	// UnknownStatuses are the responses of a gateway that got none from the service. They are delivered, and the
	// outcome is unknown.
	UnknownStatuses []StatusSet `yaml:"unknown_statuses"`
	// OnStoreFailure is what becomes of a request while the store can't be used.
	OnStoreFailure StoreFailure `yaml:"on_store_failure"`

	// DocsURL is linked from the proxy's own responses.
	DocsURL string `yaml:"docs_url"`
	// Errors says what the proxy's own responses look like.
	Errors Errors `yaml:"errors"`
	// CORS lets pages of other origins use the route.
	CORS CORS `yaml:"cors"`
	// ExposeExpiry tells clients until when a response is kept, and a replay's first time.
	ExposeExpiry bool `yaml:"expose_expiry"`
	// ReplayHeader marks replays with the value "true"; empty means no mark.
	ReplayHeader string `yaml:"replay_header"`
	// ForwardKey lets the upstream see the key.
	ForwardKey bool `yaml:"forward_key"`
	// EventIDs gives the events of a text/event-stream an id if they have none. A browser that lost its
	// connection then gets the events after the last one that it has seen.
	EventIDs bool `yaml:"event_ids"`
	// MaxRequestBody bounds the body of a guarded request.
	MaxRequestBody setting.Size `yaml:"max_request_body"`
	// MaxResponseBody bounds a recorded response; larger ones pass and are not kept. Above 1MiB a response
	// is recorded while it is delivered, and takes little memory.
	MaxResponseBody setting.Size `yaml:"max_response_body"`
	// DropResponseHeaders are delivered, but left out of the record.
	DropResponseHeaders []string `yaml:"drop_response_headers"`
}

// DefaultRule is the rule that a configuration starts from.
func DefaultRule() Rule {
	return Rule{
		Methods:            []string{"POST", "PUT", "PATCH", "DELETE"},
		Mode:               ModeEnforce,
		HeaderName:         Names{"Idempotency-Key"},
		TTL:                24 * time.Hour,
		Lease:              30 * time.Second,
		MissingHeader:      MissingReject,
		MaxKeyLength:       255,
		MaxScopeLength:     255,
		Identity:           Identity{OnMissing: IdentityReject, JWT: JWT{OnInvalid: InvalidReject}},
		Fingerprint:        FingerprintRule{Enabled: true, Parts: []Part{PartMethod, PartPath, PartQuery, PartBody}, Body: BodyAuto},
		MismatchStatus:     422,
		ReplayScopeHeaders: []string{"Authorization"},
		ReplayAuth:         ReplayAuth{Timeout: 5 * time.Second},
		InFlight:           InFlightReject,
		WaitTimeout:        10 * time.Second,
		OnUnknownOutcome:   UnknownHold,
		ReleaseStatuses:    []StatusSet{"401", "421", "425", "429"},
		UnknownStatuses:    []StatusSet{"502", "503", "504"},
		OnStoreFailure:     StoreReject,
		Errors:             Errors{Format: ErrorsProblem},
		ReplayHeader:       "X-Idempotent-Replay",
		ForwardKey:         true,
		MaxRequestBody:     setting.MiB,
		MaxResponseBody:    setting.MiB,
	}
}

// Excludes returns the settings that are a fault beside this one: it says the same in another way, or
// switches them off. A route that sets it doesn't take them from defaults.
func (r *Rule) Excludes(setting string) []string {
	const jwt = "identity.jwt."
	keys := []string{jwt + "jwks_url", jwt + "jwks_file", jwt + "secret_file"}
	switch {
	case setting == "identity_header":
		return append(keys, jwt+"claim", jwt+"issuer", jwt+"audience", "identity.headers")
	case setting == "identity.headers", setting == jwt+"claim" && r.Identity.JWT.Claim != "":
		return []string{"identity_header"}
	case setting == jwt+"claim":
		return append(keys, jwt+"issuer", jwt+"audience")
	case slices.Contains(keys, setting):
		return slices.DeleteFunc(keys, func(s string) bool { return s == setting })
	case setting == "tenant_header" && r.TenantHeader == "":
		return []string{"require_tenant"}
	case setting == "missing_header" && r.MissingHeader != MissingDerive:
		return []string{"key_from"}
	case setting == "fingerprint.enabled" && !r.Fingerprint.Enabled:
		return []string{"fingerprint.headers", "fingerprint.cookies", "fingerprint.ignore"}
	case setting == "fingerprint.body" && r.Fingerprint.Body == BodyExact:
		return []string{"fingerprint.ignore"}
	}
	return nil
}

// IdentityHeaders are the headers that name the client, whichever way they were given.
func (r *Rule) IdentityHeaders() []string {
	if r.IdentityHeader != "" {
		return []string{r.IdentityHeader}
	}
	return r.Identity.Headers
}

// TenantRequired reports whether a request without a tenant is refused.
func (r *Rule) TenantRequired() bool {
	return r.TenantHeader != "" && (r.RequireTenant == nil || *r.RequireTenant)
}

// ReadsBody reports whether bodies are read for more than their bytes.
func (r *Rule) ReadsBody() bool {
	return r.Fingerprint.Body != BodyExact || r.KeyInBody()
}

// KeyInBody reports whether a key may be in the body.
func (r *Rule) KeyInBody() bool {
	return slices.ContainsFunc(r.KeyFrom, func(s KeySource) bool { return s.JSON != "" || s.Form != "" || len(s.All) > 0 })
}

// Releases reports whether a response of this status means that the request was not
// processed.
func (r *Rule) Releases(status int) bool { return hasStatus(r.ReleaseStatuses, status) }

// ReleasesRedirect reports whether a redirect means that the request was not processed. A location is
// relative to the URL of the request.
func (r *Rule) ReleasesRedirect(request *url.URL, status int, location string) bool {
	if len(r.ReleaseRedirects) == 0 || status/100 != 3 || location == "" {
		return false
	}
	to, err := request.Parse(location)
	if err != nil {
		return false
	}
	path, _, _ := strings.Cut(to.Path, ";jsessionid=") // Java's servers write it for clients without a cookie
	return slices.Contains(r.ReleaseRedirects, path)
}

// Unknown reports whether a response of this status doesn't tell if the request was executed.
func (r *Rule) Unknown(status int) bool {
	return hasStatus(r.UnknownStatuses, status) && !r.Releases(status)
}

func hasStatus(sets []StatusSet, status int) bool {
	return slices.ContainsFunc(sets, func(s StatusSet) bool { return s.Has(status) })
}
