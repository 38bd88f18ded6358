package main

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"net/http"
	"strings"

	"idemproxy/internal/config"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy"
)

// operation describes the result of validating the request under its rule.
func (e *explained) operation(cfg *config.Config, rule *policy.Rule, r *http.Request, body []byte, found proxy.Explanation) {
	e.fingerprint(rule, policy.Request{Method: r.Method, Target: r.RequestURI, Header: r.Header.Values, Body: body})
	e.Scope = scopeParts(rule, r)
	e.Key = "missing"
	if found.HasKey {
		e.Key = "given"
	}
	switch op := found.Operation; {
	case found.Rejection != nil:
		e.refused(found.Rejection)
		if found.Rejection.Reason == policy.ReasonMissingKey && len(body) == 0 && rule.KeyInBody() {
			e.Result += " Name a file with its body: --body FILE"
		}
	case op.ID == "":
		e.Result = "passes through unguarded, for " + cmp.Or(op.Unguarded, "it has no key (missing_header: pass-through)")
	default:
		if !found.HasKey {
			e.Key = "derived, from key_from"
		}
		if op.TTL != rule.TTL {
			e.Key += fmt.Sprintf("; it counts for %v", op.TTL)
		}
		e.storeKey(cfg, rule, op)
	}
	if rule.Mode == policy.ModeObserve {
		e.Result = "passes through unguarded (mode: observe); with mode: enforce it " + cmp.Or(e.Result, "is guarded")
	}
}

func (e *explained) storeKey(cfg *config.Config, rule *policy.Rule, op policy.Operation) {
	if rule.Identity.JWT.Claim != "" {
		e.StoreKey = "depends on the client whom the token names; explain verifies no tokens"
		return
	}
	e.KeyHash, e.StoreKey = string(op.ID), cfg.Store.KeyPrefix+string(op.ID)
}

func (e *explained) fingerprint(rule *policy.Rule, request policy.Request) {
	e.Fingerprint, e.Covers = "none", "nothing is compared"
	if rule.Fingerprint.Enabled {
		sum := rule.FingerprintOf(request)
		e.Fingerprint, e.Covers = hex.EncodeToString(sum[:]), covers(rule.Fingerprint, request)
	}
}

func (e *explained) refused(refused *policy.Rejection) {
	e.Result = fmt.Sprintf("is refused: %s. %s", refused.Reason, refused.Detail)
}

// covers says what a fingerprint is made of.
func covers(f policy.FingerprintRule, request policy.Request) string {
	var parts []string
	for _, p := range f.Parts {
		part := string(p)
		if p == policy.PartBody {
			part = fmt.Sprintf("body (%s, %d bytes)", f.Body, len(request.Body))
		}
		parts = append(parts, part)
	}
	for _, h := range f.CoveredHeaders(request.Header) {
		parts = append(parts, "header "+h)
	}
	for _, name := range f.Cookies {
		parts = append(parts, "cookie "+name)
	}
	return strings.Join(parts, ", ")
}

// scopeParts names what makes the scope, and whether the request has it.
func scopeParts(rule *policy.Rule, r *http.Request) []string {
	var parts []string
	add := func(what string, given bool) {
		state := "missing"
		if given {
			state = "given"
		}
		parts = append(parts, what+": "+state)
	}
	if rule.Version != "" {
		add("version "+rule.Version, true)
	}
	if rule.ScopeByRoute {
		add("route "+rule.Name, true)
	}
	if rule.TenantHeader != "" {
		add("tenant "+rule.TenantHeader, r.Header.Get(rule.TenantHeader) != "")
	}
	for _, h := range rule.IdentityHeaders() {
		add("identity "+h, r.Header.Get(h) != "")
	}
	if claim := rule.Identity.JWT.Claim; claim != "" {
		add("token with the claim "+claim, r.Header.Get("Authorization") != "")
	}
	return parts
}
