package dedup

import (
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// Version 0.1.0 stored neither the hold time nor the reference. Either omission prevents a lookup.
func TestClaimWithoutMetadataIsNotReconcilable(t *testing.T) {
	rule := policy.DefaultRule()
	rule.Name, rule.Path, rule.OnUnknownOutcome = "payments", "/pay", policy.UnknownReconcile
	rule.Reference, rule.Reconcile.URL = policy.Selector{JSON: "/ref"}, "/pay?ref={reference}"
	request := policy.RequestInfo{Method: "POST", Reference: "order-1", ReferenceSource: "json:/ref"}
	op := Operation{Operation: policy.Operation{Target: "/pay", Request: request}}
	for name, stored := range map[string]metadata{
		"complete":     {hold: time.Hour, Request: request},
		"no hold time": {Request: request},
		"no reference": {hold: time.Hour},
		"0.1.0":        {},
	} {
		claim := Record{Time: time.Now(), Route: rule.Name, metadata: stored}
		u := reconcilable(&rule, op, driver.Entry{State: driver.Unknown, TTL: time.Minute, Data: claim.Encode()})
		if got, want := u != nil, name == "complete"; got != want {
			t.Errorf("%s: reconcilable is %v, want %v", name, got, want)
		}
	}
}
