package keys

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// The analytics cookie changes with each attempt. test/deploy/page has the same in a real browser.
func TestReplayWithholdsCookiesThatHaveChanged(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header()["Set-Cookie"] = strings.Split(string(r.Body), "|")
		harness.Created(w, r)
	}, harness.PaymentsRoute+`
  - {name: tenant, path: /tenant, tenant_header: X-Tenant, scope_by_route: true}
  - {name: account, path: /account, identity_header: X-Account, scope_by_route: true}
  - {name: optional, path: /optional, identity: {headers: [X-User], on_missing: anonymous}, scope_by_route: true}`)
	for name, tc := range map[string]struct {
		target, first, sets, retry string
		isWithheld                 bool
	}{
		"login":                           {"/pay", "sid=guest", "sid=alice", "sid=guest", false},
		"login without a session":         {"/pay", "lang=en", "sid=alice", "lang=en", false},
		"cart":                            {"/pay", "sid=alice; cart=1", "cart=2|sid=alice2", "cart=1; sid=alice", false},
		"logout":                          {"/pay", "sid=alice", "sid=; Max-Age=0", "sid=alice", false},
		"no cookies at first":             {"/pay", "", "sid=alice", "sid=guest", false},
		"cart after a logout":             {"/pay", "sid=alice; cart=1", "cart=2|sid=alice2", "cart=1", true},
		"cart after another login":        {"/pay", "sid=alice", "sid=alice2", "sid=bob", true},
		"logout after another login":      {"/pay", "sid=alice", "sid=; Max-Age=0", "sid=bob", true},
		"a tenant is no identity":         {"/tenant", "sid=alice", "sid=alice2", "sid=bob", true},
		"an optional identity is missing": {"/optional", "sid=alice", "sid=alice2", "sid=bob", true},
		"an identity needs no cookie":     {"/account", "sid=alice", "sid=alice2", "sid=bob", false},
	} {
		t.Run(name, func(t *testing.T) {
			key := harness.NewKey()
			attempt := func(cookies, analytics string) *harness.Response {
				header := []string{"X-Tenant: acme", "X-Account: alice"}
				if cookies != "" {
					header = append(header, "Cookie: _ga="+analytics+"; "+cookies)
				}
				return p.Send(t, harness.Request{Target: tc.target, Key: key, Body: tc.sets, Header: header})
			}
			before := len(up.Requests())
			first := attempt(tc.first, "1").WantFresh(t, 201)
			retry := attempt(tc.retry, "2")
			if tc.isWithheld {
				retry.WantEqual(t, first, harness.ReplayHeader, "Set-Cookie")
				if cookies := retry.Values("Set-Cookie"); len(cookies) > 0 {
					t.Errorf("the replay sets the cookies %q, want none", cookies)
				}
				retry = attempt(tc.first, "3")
			}
			retry.WantReplayOf(t, first)
			up.WantExecutions(t, before+1)
		})
	}
}
