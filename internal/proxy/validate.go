package proxy

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/router"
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
	req.op.Operation, rejection = rule.Operation(req.scope, req.key, policy.Request{Method: r.Method, Target: router.Target(r), Header: r.Header.Values, Body: req.body})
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

// checkHeader refuses a request that hides a key under another header's name, and one that is to
// be guarded and can't be.
func (rt *route) checkHeader(r *http.Request, guarded bool) *policy.Rejection {
	detail := ""
	switch {
	case rt.headers.spoofedIn(r.Header):
		detail = "A header is there under a name with underscores that some services take for the one with hyphens; send the one with hyphens only."
	case guarded && r.Header.Get("Upgrade") != "":
		detail = "A request that is to be safe to retry can't upgrade its connection."
	case guarded && !r.ProtoAtLeast(1, 1) && r.Header.Get("Content-Length") == "":
		detail = "An HTTP/1.0 request needs a Content-Length here."
	default:
		return nil
	}
	return badRequest(detail)
}

// checkTrailer refuses a request whose trailer, which comes after its body, has what may stand in
// the header only: services may take it for that (RFC 9110, 6.5.1).
func (rt *route) checkTrailer(r *http.Request) *policy.Rejection {
	for name := range r.Trailer {
		switch plain := fold(name); {
		case rt.headers.folded[plain], plain == "host", plain == "authorization", plain == "content-length", plain == "transfer-encoding", plain == "trailer":
			return badRequest("The trailer of the request has a field that may stand in the header only; nothing was sent on.")
		}
	}
	return nil
}

// ruleHeaders are the request headers that a rule relies on.
type ruleHeaders struct {
	names         map[string]bool // in lower case
	folded        map[string]bool // the same, with hyphens for underscores
	hasUnderscore bool            // in one of the names
}

func newRuleHeaders(rule *policy.Rule) ruleHeaders {
	r := ruleHeaders{names: map[string]bool{}, folded: map[string]bool{}}
	headers := slices.Concat([]string{rule.TenantHeader}, rule.HeaderName, rule.IdentityHeaders(), policy.MethodOverrides)
	headers = slices.AppendSeq(headers, maps.Keys(rule.Headers))
	for _, source := range rule.KeyFrom {
		headers = append(headers, source.Header)
		for _, place := range source.All {
			headers = append(headers, place.Header)
		}
	}
	if rule.Identity.JWT.Claim != "" {
		headers = append(headers, "Authorization")
	}
	for _, name := range headers {
		if name != "" {
			r.names[strings.ToLower(name)] = true
			r.folded[fold(name)] = true
			r.hasUnderscore = r.hasUnderscore || strings.Contains(name, "_")
		}
	}
	return r
}

// spoofedIn reports whether a request has a header that some upstreams take for one of these: CGI
// and what grew out of it fold hyphens and underscores into one, so that Idempotency_Key would be
// a second key that nobody checked.
func (r ruleHeaders) spoofedIn(h http.Header) bool {
	for name := range h {
		if (r.hasUnderscore || strings.Contains(name, "_")) && r.folded[fold(name)] && !r.names[strings.ToLower(name)] {
			return true
		}
	}
	return false
}

func fold(name string) string { return strings.ReplaceAll(strings.ToLower(name), "_", "-") }
