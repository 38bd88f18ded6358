package forms

import (
	"context"
	"crypto/rand"
	"os"
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/deploy/chromium"
	"idemproxy/test/support/testenv"
)

// A form is a page of an application, with the behavior that docs/guides/forms.md describes for it.
type form struct {
	name, page string
	login      string // page that signs in a new user; empty for guests
	done       string // pattern for the URL of the confirmation page

	upload    bool // the page has a variant with a file input
	script    bool // a script can send the CSRF token in a header
	token     bool // the identity is the CSRF token
	perRender bool // the identity changes each time the form is rendered
	ownCheck  bool // the application answers a duplicate with an error page
	unguarded bool // the visitor has no identity
}

var frameworks = []struct {
	name    string
	start   func(*testing.T) *app
	pitfall func(*testing.T, environment) // may be nil
	forms   []form
}{
	{"rails", startRails, changingCookie, []form{
		{name: "guest", page: "/orders/new", done: `/orders/\d+$`, upload: true, script: true, token: true, perRender: true},
		{name: "user", page: "/comments/new", login: "/login", done: `/orders/\d+$`},
	}},
	{"django", startDjango, nil, []form{
		{name: "guest", page: "/orders/new/", done: `/orders/\d+$`, upload: true},
	}},
	{"laravel", startLaravel, flashedErrors, []form{
		{name: "guest", page: "/orders/create", done: `/orders/\d+$`, upload: true, script: true, token: true},
	}},
	{"wordpress", startWordPress, nil, []form{
		{name: "user", page: "/", login: "/?login", done: `order=\d+$`, upload: true},
		{name: "guest", page: "/", done: `order=\d+$`, unguarded: true},
		{name: "guest comment", page: "/?p=1", done: `#comment-\d+$`, ownCheck: true},
	}},
}

// A scenario submits a form several times.
type scenario struct {
	name            string
	direct, guarded int             // expected rows without and with the proxy
	applies         func(form) bool // nil for all forms
	// run returns the URL of the last page. All submitted texts must start with text.
	run func(visit func() *visitor, text string) string
}

var scenarios = []scenario{
	{name: "double click", direct: 2, guarded: 1, run: func(visit func() *visitor, text string) string {
		return visit().doubleClick(text)
	}},
	{name: "analytics cookie changes", direct: 2, guarded: 1, applies: func(f form) bool { return f.token }, run: doubleClickWithAnalytics},
	{name: "back and resubmit", direct: 2, guarded: 1, run: func(visit func() *visitor, text string) string {
		v := visit()
		v.submit(text)
		v.back()
		return v.submit(text)
	}},
	{name: "reload and resubmit", direct: 2, guarded: 1, applies: func(f form) bool { return !f.perRender }, run: reloadAndResubmit},
	{name: "reload with a new identity", direct: 2, guarded: 2, applies: func(f form) bool { return f.perRender }, run: reloadAndResubmit},
	{name: "edit and resubmit", direct: 2, guarded: 2, run: func(visit func() *visitor, text string) string {
		v := visit()
		v.submit(text)
		v.back()
		return v.submit(text + " and more")
	}},
	{name: "two users", direct: 2, guarded: 2, run: func(visit func() *visitor, text string) string {
		visit().submit(text)
		return visit().submit(text)
	}},
	{name: "same file and then another", direct: 3, guarded: 2, applies: func(f form) bool { return f.upload }, run: uploadThreeTimes},
	{name: "script sends twice", direct: 2, guarded: 1, applies: func(f form) bool { return f.script }, run: fetchTwice},
	{name: "invalid token and then a valid one", direct: 1, guarded: 1, applies: func(f form) bool { return !f.ownCheck }, run: retryAfterInvalidToken},
}

// doubleClickWithAnalytics checks that the browser gets its new session although each click changes
// an analytics cookie.
func doubleClickWithAnalytics(visit func() *visitor, text string) string {
	v := visit()
	eval[bool](v, `addEventListener("submit", () => { document.cookie = "_ga=" + Math.random() + "; path=/" }); true`)
	last := v.doubleClick(text)
	if v.site.log != nil && !v.site.restored.Load() {
		v.t.Error("the replay had no Set-Cookie")
	}
	return last
}

// reloadAndResubmit renders the form again, as Back does if the page was not cached.
func reloadAndResubmit(visit func() *visitor, text string) string {
	v := visit()
	v.submit(text)
	v.open(v.form.page)
	return v.submit(text)
}

func uploadThreeTimes(visit func() *visitor, text string) string {
	v := visit()
	v.open(v.form.page + "?upload=1")
	for range 2 {
		v.attach("a")
		v.submit(text)
		v.back()
	}
	v.attach("b")
	return v.submit(text)
}

func fetchTwice(visit func() *visitor, text string) string {
	return eval[string](visit(), `(async () => {
		const send = () => fetch(document.forms[0].action, {
			method: "POST",
			headers: {"Content-Type": "application/json", "X-CSRF-Token": document.querySelector("[name=csrf-token]").content},
			body: JSON.stringify({item: %q}),
		});
		await send();
		return (await send()).url;
	})()`, text)
}

// retryAfterInvalidToken checks that a CSRF error is not replayed, even if the recipe leaves the
// token out of the fingerprint.
func retryAfterInvalidToken(visit func() *visitor, text string) string {
	v := visit()
	eval[string](v, `document.querySelector("form [name$=token], [name=_wpnonce]").value = "expired"`)
	v.submit(text)
	v.open(v.form.page)
	return v.submit(text)
}

// An environment holds what the scenarios of one application share.
type environment struct {
	browser context.Context
	app     *app
}

// startBrowser runs Chromium until the test ends.
func startBrowser(t *testing.T) context.Context {
	t.Helper()
	path := testenv.RequireProgram(t, "chromium")
	profile, err := os.MkdirTemp("", "idemproxy-forms-") //nolint:usetesting // Chromium may still write during the cleanup
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(profile) })
	browser, quit, err := chromium.Start(path, profile)
	must(t, err)
	t.Cleanup(quit)
	return browser
}

func TestRecipes(t *testing.T) {
	browser := startBrowser(t)
	for _, framework := range frameworks {
		t.Run(framework.name, func(t *testing.T) {
			env := environment{browser, framework.start(t)}
			if framework.pitfall != nil {
				t.Run("pitfall", func(t *testing.T) { framework.pitfall(t, env) })
			}
			for _, f := range framework.forms {
				for _, s := range scenarios {
					if s.applies == nil || s.applies(f) {
						t.Run(f.name+"/"+s.name, func(t *testing.T) { env.compare(t, f, s) })
					}
				}
			}
		})
	}
}

// compare runs a scenario through the proxy, and also directly if the result should differ.
func (env environment) compare(t *testing.T, f form, s scenario) {
	t.Parallel()
	direct, guarded := outcome{s.direct, true}, outcome{s.guarded, true}
	if f.unguarded {
		guarded = direct
	}
	if f.ownCheck && s.direct > s.guarded {
		direct = outcome{s.guarded, false}
	}
	if got := env.run(t, f, s, recipe(t, env.app.name)); got != guarded {
		t.Errorf("through the proxy: got %+v, want %+v", got, guarded)
	}
	if direct == guarded {
		return
	}
	if got := env.run(t, f, s, ""); got != direct {
		t.Errorf("without the proxy: got %+v, want %+v", got, direct)
	}
}

// An outcome is the result of a scenario.
type outcome struct {
	rows      int
	confirmed bool // the last page is the confirmation, not an error
}

func (env environment) run(t *testing.T, f form, s scenario, config string) outcome {
	site, text := newSite(t, env.app, config), rand.Text()
	last := s.run(func() *visitor {
		v := env.newVisitor(t, site, f)
		v.open(f.page)
		return v
	}, text)
	return outcome{env.app.rows(t, text), regexp.MustCompile(f.done).MatchString(last)}
}

// TestGuideLinksRecipes checks that docs/guides/forms.md links to the files that TestRecipes tests.
func TestGuideLinksRecipes(t *testing.T) {
	guide, err := os.ReadFile("../../../docs/guides/forms.md")
	must(t, err)
	for _, framework := range frameworks {
		if !strings.Contains(string(guide), "(../../configs/"+framework.name+".yaml)") {
			t.Errorf("docs/guides/forms.md does not link to configs/%s.yaml", framework.name)
		}
	}
}
