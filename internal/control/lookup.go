package control

import (
	"cmp"
	"encoding/json/v2"
	"net/http"
	"slices"

	"idemproxy/internal/control/keyadmin"
	"idemproxy/internal/dedup/policy"
)

// lookupPath is the only POST endpoint that is read-only. It takes a body because URLs end up in
// logs.
const lookupPath = "/api/lookup"

// A lookupRequest identifies a key by the values that the client sent.
type lookupRequest struct {
	Route   string            `json:"route"`
	Key     string            `json:"key"`
	Headers map[string]string `json:"headers"`
}

type lookupResult struct {
	Keys      []keyadmin.Match `json:"keys"`
	Ambiguous bool             `json:"ambiguous"` // the value can name several keys, so even a single match may be the wrong one
}

func (s *Server) lookup(r *http.Request) (any, error) {
	var l lookupRequest
	if err := json.UnmarshalRead(r.Body, &l, json.RejectUnknownMembers(true)); err != nil {
		return nil, badRequest(`The body must be {"route": "…", "key": "…", "headers": {"NAME": "VALUE"}}.`)
	}
	routes := s.Program.Routes()
	i := slices.IndexFunc(routes, func(rt Route) bool { return rt.Rule.Name == l.Route })
	if i < 0 {
		return nil, badRequest("route: must be the name of a configured route")
	}
	header := http.Header{}
	for name, value := range l.Headers {
		header.Set(name, value)
	}
	candidates, rej := routes[i].Rule.CandidateIDs(l.Key, policy.Header(header))
	if rej != nil {
		return nil, badRequest(rej.Detail)
	}
	matches, err := keyadmin.Find(r.Context(), s.keys(r).Show, candidates)
	if err != nil {
		return nil, err
	}
	return lookupResult{Keys: matches, Ambiguous: len(candidates) > 1}, nil
}

// identityHeaders returns the names of the headers that a lookup needs to identify the client.
func identityHeaders(rule *policy.Rule) []string {
	names := append([]string{rule.TenantHeader}, rule.IdentityHeaders()...)
	for _, from := range rule.Identity.From {
		if from.InHeader() {
			names = append(names, cmp.Or(from.Header, "Cookie"))
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "" })
}
