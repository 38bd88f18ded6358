package control

import (
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// migratingProgram has a route that only uses JWTs, and one that is migrating to them.
type migratingProgram struct{ fakeProgram }

func (p *migratingProgram) Routes() []Route {
	old := p.fakeProgram.Routes()[0].Rules[0]
	next := *old
	next.Identity.JWT.Claim = "sub"
	jwt := next
	jwt.Name = "jwt"
	return []Route{{Rules: []*policy.Rule{&next, old}}, {Rules: []*policy.Rule{&jwt}}}
}

func TestLookup(t *testing.T) {
	c, err := start(t, withToken(t, testToken))
	if err != nil {
		t.Fatal(err)
	}
	c.Program = &migratingProgram{}
	const call, token, valid = "POST " + lookupPath, "Authorization: Bearer " + testToken, `{"route": "payments", "key": "secret"}`
	c.wantResponse(t, 401, "unauthorized", call, valid)
	c.wantResponse(t, 403, "cross_origin", call, valid, token, "Sec-Fetch-Site: same-site")
	for body, want := range map[string]string{
		valid:                                  `{"keys":[],"ambiguous":false,"skipped":"This route identifies clients by bearer token`,
		`{"route": "jwt", "key": "secret"}`:    "only by its key_hash",
		`{"route": "secret", "key": "secret"}`: "configured route",
		`{"route": "payments"}`:                "bad_request",
		`{"secret": 1}`:                        "The body must be",
	} {
		if got := c.do(call, body, token).Body.String(); !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("%s: got %s, want %q and no echo of the request", body, got, want)
		}
	}
}
