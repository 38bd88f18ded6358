package keys

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests that a replay signs in only a client that has proved something.

const (
	oldSession = "shop_session=old-0123456789abcdef"
	newSession = "shop_session=new-0123456789abcdef; HttpOnly"
)

var sessionHeaders = []string{"Set-Cookie", "X-Auth-Token", "Authorization", "Access-Token"}

func startSession(w http.ResponseWriter, r *harness.UpstreamRequest) {
	w.Header()["Set-Cookie"] = []string{newSession, "unusual=secret"}
	for _, name := range sessionHeaders[1:] {
		w.Header().Set(name, "secret")
	}
	w.Header().Set("X-User-Id", "7")
	harness.Created(w, r)
}

func TestSessionIsReplayedOnlyWithProof(t *testing.T) {
	t.Parallel()
	auth := harness.NewUpstream(t, harness.Text(200, ""))
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), startSession, harness.PaymentsRoute+`
  - {name: account, path: /account, identity: {headers: [X-Account], on_missing: anonymous}, scope_by_route: true}
  - {name: tenant, path: /tenant, tenant_header: X-Shop, scope_by_route: true}
  - {name: cookies, path: /cookies, replay_scope_headers: [Cookie], scope_by_route: true}
  - {name: key, path: /key, replay_scope_headers: [X-Api-Key], scope_by_route: true}
  - {name: kerberos, path: /kerberos, replay_scope_headers: [], replay_auth: {url: "`+auth.URL+`"}, scope_by_route: true}`)
	cookie := []string{"Set-Cookie"}
	cases := map[string]struct {
		target, first, retry string
		want                 []string
	}{
		"a guest":                     {"/pay", "Accept: */*", "Accept: */*", nil},
		"a guest with public cookies": {"/pay", "Cookie: lang=en", "Cookie: lang=en", nil},
		"a stranger's own session":    {"/pay", "Accept: */*", "Cookie: " + oldSession, nil},
		"the same, after any cookie":  {"/pay", "Cookie: lang=en", "Cookie: " + oldSession, nil},
		"a short session":             {"/pay", "Cookie: shop_session=0", "Cookie: shop_session=0", nil},
		"a missing identity":          {"/account", "Accept: */*", "Accept: */*", nil},
		"a tenant":                    {"/tenant", "X-Shop: north", "X-Shop: north", nil},
		"listed public cookies":       {"/cookies", "Cookie: lang=en", "Cookie: lang=en", nil},
		"another Windows login":       {"/kerberos", "Authorization: Negotiate ann", "Authorization: Negotiate bob", nil},

		"the replaced session": {"/pay", "Cookie: _ga=1; " + oldSession, "Cookie: _ga=2; " + oldSession, cookie},
		"Authorization":        {"/pay", "Authorization: Basic ann", "Authorization: Basic ann", sessionHeaders},
		"a listed API key":     {"/key", "X-Api-Key: ann", "X-Api-Key: ann", sessionHeaders},
		"an identity":          {"/account", "X-Account: ann", "X-Account: ann", sessionHeaders},
	}
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			req := guessable(tc.first)
			req.Target = tc.target
			first := p.Send(t, req).WantFresh(t, 201)
			retry := p.Send(t, with(req, tc.retry))
			retry.WantEqual(t, first, append(slices.Clone(sessionHeaders), harness.ReplayHeader)...) // including X-User-Id
			for _, header := range sessionHeaders {
				var want []string
				if slices.Contains(tc.want, header) {
					want = first.Values(header)
				}
				if got := retry.Values(header); !slices.Equal(got, want) {
					t.Errorf("got %s %q, want %q", header, got, want)
				}
			}
		})
	}
	up.WantExecutions(t, len(cases))
}

func TestLogoutIsReplayed(t *testing.T) {
	t.Parallel()
	deletions := []string{
		`sessionid=""; expires=Thu, 01 Jan 1970 00:00:00 GMT; Max-Age=0; Path=/`, // Django
		"PHPSESSID=deleted; expires=Thu, 01 Jan 1970 00:00:01 GMT; Max-Age=0",
		"connect.sid=; Path=/; Expires=Thu, 01 Jan 1970 00:00:00 GMT",
	}
	others := []string{"guest=secret", "remember=secret; Max-Age=0"}
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header()["Set-Cookie"] = slices.Concat(others, deletions)
		harness.Created(w, r)
	}, harness.PaymentsRoute)
	req := guessable("Cookie: sessionid=ann")
	p.Send(t, req).WantFresh(t, 201)
	for range 2 {
		if got := p.Send(t, req).Values("Set-Cookie"); !slices.Equal(got, deletions) {
			t.Errorf("got cookies\n%s\nwant only the deletions", strings.Join(got, "\n"))
		}
	}
	up.WantExecutions(t, 1)
}
