package proxy

import (
	"net/http"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
)

// A validator checks a request before anything is claimed. Enforcing and observing routes, the status
// endpoint and Explain all use it, and differ only in how they get the body and verify tokens.
type validator struct {
	route  *route
	verify func(*http.Request) (*policy.Subject, *policy.Rejection)
	// readBody returns the whole body, and is called only if the header is valid. It is nil for a status
	// query, which names a key but is not an operation.
	readBody func() ([]byte, *policy.Rejection)
	parsers  parsers
}

func (p *Proxy) validator(rt *route, readBody func() ([]byte, *policy.Rejection)) validator {
	return validator{route: rt, verify: rt.tokens.Verify, readBody: readBody, parsers: p.parsers}
}

// validated describes a request, as far as validation got.
type validated struct {
	key      policy.Key // empty if the client sent none
	scope    policy.Scope
	body     []byte
	bodyRead bool
	op       dedup.Operation // its ID is empty if the request passes unguarded
}

// validate checks the key, framing, identity and body of r, in that order.
func (v validator) validate(r *http.Request) (req validated, rejection *policy.Rejection) {
	rule, statusQuery := v.route.rule, v.readBody == nil
	if req.key, rejection = rule.Key(r.Header.Values); rejection != nil {
		return req, rejection
	}
	if req.key == "" && (statusQuery || rule.MissingHeader == policy.MissingReject) {
		return req, missingKey(rule, statusQuery)
	}
	unguarded := req.key == "" && rule.MissingHeader == policy.MissingPassThrough
	if rejection := v.route.checkHeader(r, !unguarded && !statusQuery); rejection != nil {
		return req, rejection
	}
	if unguarded {
		return req, v.route.checkTrailer(r) // only announced fields are known yet
	}
	subject, rejection := v.verify(r)
	if rejection != nil {
		return req, rejection
	}
	if req.scope, rejection = rule.Scope(r.Header.Values, subject); rejection != nil || statusQuery {
		return req, rejection
	}
	if r.ContentLength > int64(rule.MaxRequestBody) {
		return req, tooLarge(rule.MaxRequestBody)
	}
	if req.body, rejection = v.readBody(); rejection != nil {
		return req, rejection
	}
	req.bodyRead = true
	if rejection := v.route.checkTrailer(r); rejection != nil {
		return req, rejection
	}
	if rule.ReadsBody() {
		defer v.parsers.acquire(len(req.body))()
	}
	req.op.Operation, rejection = rule.Operation(req.scope, req.key, policy.Request{Method: r.Method, Target: target(r), Header: r.Header.Values, Body: req.body})
	return req, rejection
}

func missingKey(rule *policy.Rule, statusQuery bool) *policy.Rejection {
	value := "a value of your choice that names this one operation; send the same value when you retry it."
	if statusQuery {
		value = "the key to look up."
	}
	return &policy.Rejection{Reason: policy.ReasonMissingKey, Detail: "This request needs the header " + rule.HeaderName[0] + ": " + value}
}

// parsers is a semaphore that limits concurrent parsing of large bodies, which briefly takes several times
// their size in memory. A nil semaphore sets no limit.
type parsers chan struct{}

// largeBody is the size in bytes above which parsing needs a slot.
const largeBody = 64 << 10

// acquire waits until a body of the given size may be parsed.
func (p parsers) acquire(size int) (release func()) {
	if p == nil || size <= largeBody {
		return func() {}
	}
	p <- struct{}{}
	return func() { <-p }
}
