package e2e

import "testing"

func TestRetriesReplayAcrossReloads(t *testing.T) {
	t.Parallel()
	const (
		plain    = "  - {name: pay, path: /pay}\n"
		byQuery  = "  - {name: card, path: /pay, query: {by: card}}\n"
		byHeader = "  - {name: card, path: /pay, headers: {X-By: card}}\n"
	)
	with := func(setting string) string { return "  - {name: pay, path: /pay, " + setting + "}" }
	for name, tc := range map[string]struct{ before, after, result string }{
		"query route added":    {plain, plain + byQuery, "refused"},
		"query route removed":  {plain + byQuery, plain, "refused"},
		"header route added":   {plain, plain + byHeader, "refused"},
		"fingerprint changed":  {plain, with("fingerprint: {body: json}"), "refused"},
		"replay scope changed": {plain, with("replay_scope_headers: [X-By]"), "refused"},
		"fallback route added": {byQuery, plain + byQuery, "ok"},
		"sibling route added":  {byQuery, byQuery + "  - {name: cash, path: /pay, query: {by: cash}}", "ok"},
		"parts reordered":      {plain, with("fingerprint: {parts: [body, query, path, method]}"), "ok"},
		"fingerprint disabled": {plain, with("fingerprint: {enabled: false}"), "ok"},
		"replay scope removed": {plain, with("replay_scope_headers: []"), "ok"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up := newUpstream(t, created)
			s := setup{store: memory(), upstream: up.url, routes: tc.before}
			p := start(t, s)
			req := request{target: "/pay?by=card", key: newKey(), header: []string{"X-By: card"}, body: "{}"}
			first := p.send(t, req).fresh(t, 201)
			s.routes = tc.after
			p.configure(t, s)
			p.logged(t, "the file changed")
			p.send(t, req).replays(t, first)
			p.reloaded(t, tc.result, 1)
			up.saw(t, 1)
		})
	}
}
