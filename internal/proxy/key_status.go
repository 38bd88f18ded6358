package proxy

import (
	"encoding/json"
	"net/http"
	"net/url"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/store/driver"
)

// asksStatus reports whether a request is one for keyStatus.
func (p *Proxy) asksStatus(r *http.Request) bool {
	path := p.options.Server.StatusPath
	return path != "" && r.URL.Path == path && (r.Method == http.MethodGet || r.Method == http.MethodHead)
}

// keyStatus responds on server.status_path with what is known of a key. The request has the headers
// of a guarded one. Nothing is sent on, and no recorded response is given away.
func (p *Proxy) keyStatus(w *responseWriter, r *http.Request) {
	table := p.table.Load()
	rt, rejection := table.asked(r.URL)
	if rejection != nil {
		p.unmatched.problems.Write(w, r, rejection)
		return
	}
	id, status, rejection := p.askStatus(r, rt)
	fields := []zap.Field{zap.String("route", rt.rule.Name), zap.String("key_hash", string(id))}
	if rejection != nil {
		rt.metrics.StatusQuery(metrics.StateRejected)
		rt.problems.Write(w, r, rejection)
		fields = append(fields, zap.String("state", metrics.StateRejected), zap.String("reason", string(rejection.Reason)), zap.Error(rejection.Err))
	} else {
		rt.metrics.StatusQuery(string(status.State))
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(status) // a client that is gone needs no response
		fields = append(fields, zap.String("state", string(status.State)))
	}
	if table.accessLog {
		p.options.Log.Info("status", fields...)
	}
}

// askStatus validates a status query and looks up its key.
func (p *Proxy) askStatus(r *http.Request, rt *route) (driver.ID, dedup.KeyStatus, *policy.Rejection) {
	req, rejection := p.validator(rt, nil).validate(r)
	if rejection != nil {
		return "", dedup.KeyStatus{}, rejection
	}
	return p.ledger.Status(r.Context(), rt.rule, p.table.Load().ruleNamed, req.scope, req.key, r.Header.Values)
}

// asked finds the route that a question names, or the only one there is, of those whose clients send keys.
func (t *routeTable) asked(u *url.URL) (*route, *policy.Rejection) {
	query, err := url.ParseQuery(u.RawQuery)
	names := query["route"]
	if err != nil || len(names) > 1 {
		return nil, badRequest("The query must be ?route= and the name of a route.")
	}
	var found []*route
	for _, rt := range t.routes {
		if rt.rule.Mode != policy.ModeOff && len(rt.rule.HeaderName) > 0 && (len(names) == 0 || names[0] == rt.rule.Name) {
			found = append(found, rt)
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) == 0:
		return nil, badRequest("There is no such route.")
	default:
		return nil, badRequest("Say by ?route= and its name to which route the key belongs.")
	}
}

// ruleNamed returns the rule with the given name, or nil.
func (t *routeTable) ruleNamed(name string) *policy.Rule {
	for _, rt := range t.routes {
		if rt.rule.Name == name {
			return rt.rule
		}
	}
	return nil
}
