package control

import (
	"net/http"
	"slices"

	"idemproxy/internal/dedup/policy"
)

// lookupPath is the one POST that changes nothing.
const lookupPath = "/api/lookup"

// lookup names a key as its client does. It is a body: paths and queries end up in logs.
type lookup struct {
	Route   string            `json:"route"`
	Key     string            `json:"key"`
	Headers map[string]string `json:"headers"` // that say who the client is
}

// naming says by which headers a key of a rule is named.
type naming struct {
	KeyHeader string   `json:"key_header"`
	Headers   []string `json:"identity_headers"` // the tenant first
	ByToken   bool     `json:"identity_by_token,omitempty"`
}

func namingOf(rule *policy.Rule) naming {
	n := naming{Headers: []string{}, ByToken: rule.Identity.JWT.Claim != ""}
	if len(rule.HeaderName) > 0 {
		n.KeyHeader = rule.HeaderName[0]
	}
	if rule.TenantHeader != "" {
		n.Headers = append(n.Headers, rule.TenantHeader)
	}
	n.Headers = append(n.Headers, rule.IdentityHeaders()...)
	return n
}

// lookUp tells what is known of a key.
func (s *Server) lookUp(r *http.Request) (any, error) {
	var l lookup
	if err := readBody(r, &l, `The body must be {"route": "…", "key": "…", "headers": {"NAME": "VALUE"}}.`); err != nil {
		return nil, err
	}
	routes := s.Program.Routes()
	i := slices.IndexFunc(routes, func(rt Route) bool { return rt.Rule.Name == l.Route })
	if i < 0 {
		return nil, badRequest("route: there is no such route.")
	}
	header := http.Header{}
	for name, value := range l.Headers {
		header.Set(name, value)
	}
	id, refused := routes[i].Rule.LookupID(l.Key, header.Values)
	if refused != nil {
		return nil, badRequest(refused.Detail)
	}
	return about(s.keys(r).Show(r.Context(), id, false))
}
