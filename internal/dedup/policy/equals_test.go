package policy_test

import (
	"encoding/json"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
)

func TestEquals(t *testing.T) {
	placeOrder, id := policy.KeyPart{JSON: "/op", Equals: "placeOrder"}, policy.KeyPart{JSON: "/id"}
	inBody, idInHeader := []policy.KeyPart{id, placeOrder}, []policy.KeyPart{placeOrder, {Header: "X-Id"}}
	inQuery := []policy.KeyPart{{Query: "op", Equals: "placeOrder"}, id}
	for name, tc := range map[string]struct {
		all  []policy.KeyPart
		req  selector.Request
		want string
	}{
		"equal":                        {inBody, post("/x", `{"op":"placeOrder","id":1}`), "guarded"},
		"escaped":                      {inBody, post("/x", `{"op":"place\u004frder","id":1}`), "guarded"},
		"boolean":                      {[]policy.KeyPart{{JSON: "/op", Equals: "true"}, id}, post("/x", `{"op":true,"id":1}`), "guarded"},
		"different":                    {inBody, post("/x", `{"op":"addItem","id":1}`), "passed"},
		"absent":                       {inBody, post("/x", `{"id":1}`), "passed"},
		"different, ID repeated":       {inBody, post("/x", `{"op":"addItem","id":1,"id":2}`), "passed"},
		"equal, ID repeated":           {inBody, post("/x", `{"op":"placeOrder","id":1,"id":2}`), "invalid_key"},
		"equal, ID header repeated":    {idInHeader, post("/x", `{"op":"placeOrder"}`, "X-Id: 1", "X-Id: 2"), "invalid_key"},
		"repeated, equal first":        {inBody, post("/x", `{"op":"placeOrder","op":"addItem","id":1}`), "invalid_key"},
		"repeated, equal last":         {inBody, post("/x", `{"op":"addItem","op":"placeOrder","id":1}`), "invalid_key"},
		"batch with the operation":     {inBody, post("/x", ` [{"op":"addItem"},{"op":"placeOrder","id":1}]`), "invalid_key"},
		"batch without the operation":  {inBody, post("/x", `[{"op":"addItem","id":1}]`), "passed"},
		"query parameter is equal":     {inQuery, post("/x?op=placeOrder", `{"id":1}`), "guarded"},
		"query parameter is different": {inQuery, post("/x?op=addItem", `{"id":1}`), "passed"},
		"query parameter is repeated":  {inQuery, post("/x?op=addItem&op=placeOrder", `{"id":1}`), "invalid_key"},
	} {
		r := newRule(t, func(r *policy.Rule) {
			r.MissingHeader, r.KeyFrom = policy.MissingPassThrough, []policy.KeySource{{All: tc.all}}
		})
		unread := tc.req
		unread.Body = nil
		got := "guarded"
		switch op, rej := r.Operation(policy.Scope{}, "", tc.req); {
		case r.UnguardedReason(policy.Scope{}, unread).Kind != policy.UnguardedNone, op.Unguarded.Kind != policy.UnguardedNone:
			got = "passed"
		case rej != nil:
			got = string(rej.Reason)
		}
		if got != tc.want {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}

func TestEqualsIsAKeySetting(t *testing.T) {
	with := func(value policy.Literal) *policy.Rule {
		return newRule(t, func(r *policy.Rule) {
			r.MissingHeader, r.KeyFrom = policy.MissingDerive, []policy.KeySource{{All: []policy.KeyPart{{JSON: "/op", Equals: value}, {JSON: "/id"}}}}
		})
	}
	for _, old := range []policy.Literal{"", "addItem"} {
		if got := strings.Join(with(old).ChangesKeys(with("placeOrder")), " "); got != "key_from" {
			t.Errorf("from %q: got change %q, want key_from", old, got)
		}
	}
	got, _ := json.Marshal(policy.KeyPart{JSON: "/op"})
	if want := `{"Header":"","JSON":"/op","Query":"","Form":"","Cookie":"","Path":""}`; string(got) != want {
		t.Errorf("got stored form %s, want %s", got, want)
	}
}
