package forms

import (
	"crypto/rand"
	"regexp"
	"strings"
	"testing"
)

// These tests use keys that a stranger can guess, on routes without an identity.

const (
	keyInHeader = "store: {type: memory}\nroutes: [{name: all, path: /}]"
	keyInForm   = "store: {type: memory}\nroutes: [{name: all, path: /, header_name: [], missing_header: derive, key_from: [{form: item}], in_flight: wait}]"
)

// post sends the form's item with a script, and returns the last status and body. The CSRF token
// goes in a header, so that all visitors send the same body.
func (v *visitor) post(key, item string) string {
	v.t.Helper()
	return eval[string](v, `(async () => {
		const token = document.querySelector("[name=csrf-token]")?.content ?? document.querySelector("[name$=token]").value;
		const res = await fetch(document.forms[0].action, {
			method: "POST",
			headers: {"Idempotency-Key": %q, "X-CSRF-Token": token, "X-CSRFToken": token},
			body: new URLSearchParams({item: %q}),
		});
		return res.status + " " + await res.text();
	})()`, key, item)
}

func TestGuessableKeys(t *testing.T) {
	browser := startBrowser(t)
	for _, framework := range frameworks {
		if framework.name == "wordpress" {
			continue
		}
		t.Run(framework.name, func(t *testing.T) {
			env, f := environment{browser, framework.start(t)}, framework.forms[0]
			t.Run("another user", func(t *testing.T) { env.sendAsAnotherUser(t, f) })
			t.Run("random key", func(t *testing.T) { env.retryRandomKey(t, f) })
			t.Run("double click", func(t *testing.T) { env.doubleClickAndResubmit(t, f) })
			if framework.name == "django" {
				t.Run("another guest", func(t *testing.T) { env.sendAsAnotherGuest(t, f) })
			}
		})
	}
}

// visit opens the form as a new visitor.
func (env environment) visit(t *testing.T, s *site, f form) *visitor {
	t.Helper()
	v := env.newVisitor(t, s, f)
	v.open(f.page)
	return v
}

func (env environment) wantOneRow(t *testing.T, text string) {
	t.Helper()
	if got := env.app.rows(t, text); got != 1 {
		t.Errorf("got %d rows, want 1", got)
	}
}

func (env environment) sendAsAnotherUser(t *testing.T, f form) {
	site, text := newSite(t, env.app, keyInHeader), rand.Text()
	user := f
	if env.app.name != "laravel" { // its visitors have only the session of a guest
		user.login = "/login"
	}
	if got := env.visit(t, site, user).post("order-1001", text); !strings.HasPrefix(got, "200 ") {
		t.Fatalf("the first user got %q, want 200", got)
	}
	for _, stranger := range []form{user, f} {
		got := env.visit(t, site, stranger).post("order-1001", text)
		if !strings.HasPrefix(got, "409 ") || !strings.Contains(got, "login cookie") {
			t.Errorf("a stranger got %q, want 409 for the login cookie", got)
		}
	}
	env.wantOneRow(t, text)
}

// sendAsAnotherGuest needs an application whose guests have no session before they order.
func (env environment) sendAsAnotherGuest(t *testing.T, f form) {
	site, text := newSite(t, env.app, keyInHeader), rand.Text()
	for range 2 {
		if got := env.visit(t, site, f).post("order-1001", text); !strings.HasPrefix(got, "200 ") {
			t.Fatalf("a guest got %q, want 200", got)
		}
	}
	if site.restored.Load() {
		t.Error("the second guest got the first guest's session")
	}
	env.wantOneRow(t, text)
}

// retryRandomKey sends a retry after the first response has changed the session cookie.
func (env environment) retryRandomKey(t *testing.T, f form) {
	site, text := newSite(t, env.app, keyInHeader), rand.Text()
	v := env.visit(t, site, f)
	key := eval[string](v, "crypto.randomUUID()")
	for range 2 {
		if got := v.post(key, text); !strings.HasPrefix(got, "200 ") {
			t.Fatalf("got %q, want 200", got)
		}
	}
	env.wantOneRow(t, text)
}

func (env environment) doubleClickAndResubmit(t *testing.T, f form) {
	site, text := newSite(t, env.app, keyInForm), rand.Text()
	v := env.visit(t, site, f)
	done := v.doubleClick(text)
	if !regexp.MustCompile(f.done).MatchString(done) {
		t.Fatalf("the double click led to %s, want the confirmation", done)
	}
	// A guest of Django has no session yet with which to prove the second click.
	if got, want := site.restored.Load(), env.app.name != "django"; got != want {
		t.Errorf("got cookies in the replay = %t, want %t", got, want)
	}

	v.back()
	if again := v.submit(text); again != done {
		t.Errorf("the resubmission led to %s, want %s", again, done)
	}
	env.wantOneRow(t, text)
}
