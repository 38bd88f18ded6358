package proxy

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/bearer"
	"idemproxy/internal/proxy/limits"
)

// Reloadable is the part of the Options that Reload changes.
type Reloadable struct {
	Routes    []policy.Rule
	Limits    limits.Config
	AccessLog bool
}

// rules are what a reload exchanges as a whole. A request is served from its beginning to
// its end by the route that it found in them.
type rules struct {
	routes    *routes
	tokens    *bearer.Verifiers
	accessLog bool
}

// newRules makes rules of what is configured. It fails on what CheckRoutes would refuse,
// and on keys of tokens that can't be read.
func (p *Proxy) newRules(r Reloadable) (*rules, error) {
	routes, faults := newRoutes(r.Routes, p.options.Metrics)
	if len(faults) > 0 {
		return nil, errors.New(faults[0].Path + ": " + faults[0].Message)
	}
	var before *bearer.Verifiers
	if old := p.rules.Load(); old != nil {
		before = old.tokens
		if err := checkLiveKeys(old.routes, routes); err != nil {
			return nil, err
		}
	}
	tokens, err := bearer.New(r.Routes, before, p.options.Metrics, p.options.Log)
	if err != nil {
		return nil, err
	}
	for _, rt := range routes.all {
		rt.tokens = tokens.For(rt.rule)
	}
	return &rules{routes: routes, tokens: tokens, accessLog: r.AccessLog}, nil
}

// Reload puts other routes and limits in force, for the requests that come from now on; it
// may be called while the Proxy serves. Requests that are running end by their old rules,
// and the room that they take counts under the new limits. When it fails, nothing has
// changed.
func (p *Proxy) Reload(r Reloadable) error {
	if err := p.exchangeRules(r); err != nil {
		return err
	}
	p.rules.Load().tokens.Fetch()
	return nil
}

func (p *Proxy) exchangeRules(r Reloadable) error {
	next, err := p.newRules(r)
	if err != nil {
		return err
	}
	p.limits.SetConfig(r.Limits)
	p.rules.Store(next)
	return nil
}

// checkLiveKeys returns an error if a reload would make a retry execute again or be rejected. It routes
// sample requests for each pair of an old and a new rule.
func checkLiveKeys(before, after *routes) error {
	for _, a := range before.all {
		for _, b := range after.all {
			if a.rule.ChangesKeys(b.rule) == "" && a.rule.BreaksReplay(b.rule) == "" {
				continue
			}
			for _, r := range requestsOfBoth(a.rule, b.rule) {
				old, next := before.match(r), after.match(r)
				if old == nil || next == nil || old.rule.Mode != policy.ModeEnforce || next.rule.Mode != policy.ModeEnforce {
					continue
				}
				if setting := old.rule.ChangesKeys(next.rule); setting != "" {
					return fmt.Errorf("routes[%d].%s: gives requests of route %q other keys than before, so that all their keys would be forgotten and retries executed again; a restart applies it all the same, and so does another version of the route", slices.Index(after.all, next), setting, old.rule.Name)
				}
				if setting := old.rule.BreaksReplay(next.rule); setting != "" {
					return fmt.Errorf("routes[%d].%s: changes how requests of route %q are compared, so retries of earlier requests would be rejected instead of replayed; restart the proxy to apply the change anyway", slices.Index(after.all, next), setting, old.rule.Name)
				}
			}
		}
	}
	return nil
}

// requestsOfBoth returns requests that two rules match, if there are any, and others as few as possible.
func requestsOfBoth(a, b *policy.Rule) (requests []*http.Request) {
	common, ok := commonPath(a.Path, b.Path)
	if !ok {
		return nil
	}
	query, header := url.Values{}, http.Header{}
	for _, rule := range []*policy.Rule{a, b} {
		for name, value := range rule.Query {
			query.Set(name, value)
		}
		for name, value := range rule.Headers {
			header.Set(name, value)
		}
	}
	// What ends with a slash or {$} also matches the second, and {rest...} the third, which no other wildcard does.
	for _, p := range []string{common, path.Dir(common), common + strings.Repeat("/any", 32)} {
		u, err := url.Parse(p)
		if err != nil {
			u = &url.URL{Path: p}
		}
		u.RawQuery = query.Encode()
		for _, method := range a.Methods {
			requests = append(requests, &http.Request{Method: method, Host: cmp.Or(a.Host, b.Host), URL: u, Header: header})
		}
	}
	return requests
}

// commonPath returns a path that two patterns match. It reports false if they have different literals in one place.
func commonPath(a, b string) (common string, ok bool) {
	x, y := strings.Split(a, "/")[1:], strings.Split(b, "/")[1:]
	literal := func(segments []string, i int) string {
		if i >= len(segments) || strings.HasPrefix(segments[i], "{") {
			return ""
		}
		return segments[i]
	}
	for i := range max(len(x), len(y)) {
		s, t := literal(x, i), literal(y, i)
		if s != "" && t != "" && !strings.EqualFold(s, t) {
			return "", false
		}
		common += "/" + cmp.Or(s, t, "any")
	}
	return common, true
}
