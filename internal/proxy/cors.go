package proxy

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/rs/cors"

	"idemproxy/internal/dedup/policy"
)

// newCORS returns what speaks CORS for a rule; nil if the service does.
func newCORS(rule *policy.Rule) *cors.Cors {
	if len(rule.CORS.Origins) == 0 || rule.Mode != policy.ModeEnforce {
		return nil
	}
	return cors.New(cors.Options{
		AllowedOrigins: rule.CORS.Origins, AllowCredentials: rule.CORS.Credentials,
		AllowedMethods: rule.Methods, AllowedHeaders: []string{"*"},
	})
}

// preflight responds to a browser that asks whether a page may send a request, if a rule with CORS has its
// host, path and method. It reports whether it did.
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

// replaceCORS replaces the service's CORS headers, or those of a record, by the route's. These let pages
// read all headers.
func (rt *route) replaceCORS(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	removeCORS(h)
	// The request's own method may be another one, which a header overrides.
	rt.cors.HandlerFunc(w, &http.Request{Method: rt.rule.Methods[0], Header: r.Header})
	if h.Get(allowOrigin) != "" {
		h.Set("Access-Control-Expose-Headers", strings.Join(slices.Sorted(maps.Keys(h)), ", "))
	}
}

const allowOrigin = "Access-Control-Allow-Origin"

func removeCORS(h http.Header) {
	maps.DeleteFunc(h, func(name string, _ []string) bool { return strings.HasPrefix(name, "Access-Control-") })
}

// removeOthersCORS removes the CORS headers of a record that were for a page of another origin.
func removeOthersCORS(h http.Header, r *http.Request) {
	if origin := r.Header.Get("Origin"); origin != "" && h.Get(allowOrigin) != "*" && h.Get(allowOrigin) != origin {
		removeCORS(h)
	}
}
