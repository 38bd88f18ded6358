package validation

import (
	"net/http"
	"slices"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/router"
)

func (v *Validator) isHeadOfGuardedGet(r *http.Request) bool {
	return r.Method == http.MethodHead && slices.Contains(v.rule.Methods, http.MethodGet)
}

// validateHead rejects a HEAD request that would have a key if it were a GET. Most frameworks run
// the GET handler for it, so it can't pass unguarded. It can't be guarded either, because its
// response has no body to replay.
//
// A HEAD request without a key, such as a health check, passes even if the route requires a key or
// an identity.
func (v *Validator) validateHead(
	r *http.Request, readBody func() ([]byte, *rejection.Rejection),
) (Result, *rejection.Rejection) {
	request := selector.Request{Method: r.Method, Target: router.Target(r), Header: policy.Header(r.Header)}
	if !v.rule.MayHaveKey(request) && !request.OverridesMethod() {
		return Result{}, v.checkHeader(r, false)
	}

	result, rej := v.identify(r, readBody)
	if rej == nil && result.Operation.ID == "" {
		return result, nil
	}
	if rej != nil && rej.Reason == rejection.MissingKey && !request.OverridesMethod() {
		return Result{}, v.checkHeader(r, false)
	}
	return Result{}, rejection.New(rejection.MethodNotAllowed,
		"This route does not accept HEAD, because it could repeat the operation of a GET. The request was not forwarded.")
}
