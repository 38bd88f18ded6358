package proxy

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/rs/cors"

	"idemproxy/internal/dedup/policy"
)

// newCORS returns the CORS handler of a rule, or nil if CORS is left to the upstream.
func newCORS(rule *policy.Rule) *cors.Cors {
	if !rule.HandlesCORS() {
		return nil
	}
	return cors.New(cors.Options{
		AllowedOrigins: rule.CORS.Origins, AllowCredentials: rule.CORS.Credentials,
		AllowedMethods: rule.Methods, AllowedHeaders: []string{"*"},
	})
}

// preflight answers a CORS preflight request if its host, path, and method match a route that
// handles CORS. It reports whether it responded.
func (t *routeTable) preflight(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodOptions || r.Header.Get("Origin") == "" {
		return false
	}
	rt := t.route(t.router.MatchPreflight(r))
	if rt == nil || rt.cors == nil {
		return false
	}
	rt.cors.HandlerFunc(w, r)
	return true
}

// replaceCORS replaces the CORS headers of a live or replayed response with those configured for
// the route. It exposes all response headers to scripts.
func (rt *route) replaceCORS(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	removeCORS(h)
	// Use one of the rule's methods, because r.Method may not be among them if the route matched
	// through a method override header.
	rt.cors.HandlerFunc(w, &http.Request{Method: rt.rule.Methods[0], Header: r.Header})
	if h.Get(allowOrigin) != "" {
		h.Set("Access-Control-Expose-Headers", strings.Join(slices.Sorted(maps.Keys(h)), ", "))
	}
}

const allowOrigin = "Access-Control-Allow-Origin"

func removeCORS(h http.Header) {
	maps.DeleteFunc(h, func(name string, _ []string) bool { return strings.HasPrefix(name, "Access-Control-") })
}

// removeForeignCORS removes recorded CORS headers that were issued for a different origin.
func removeForeignCORS(h http.Header, r *http.Request) {
	if origin := r.Header.Get("Origin"); origin != "" && h.Get(allowOrigin) != "*" && h.Get(allowOrigin) != origin {
		removeCORS(h)
	}
}
