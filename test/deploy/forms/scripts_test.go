package forms

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

// These tests cover forms that a JavaScript framework submits.

// build runs a program from npm in the application's directory, and returns its standard output.
func (a *app) build(t *testing.T, program string, args ...string) string {
	t.Helper()
	modules, err := filepath.Abs("../../../.cache/forms/node_modules")
	must(t, err)
	path := filepath.Join(modules, ".bin", program)
	if _, err := os.Stat(path); err != nil {
		testenv.Unavailable(t, "%s is not installed; run make test SUITE=forms: %v", program, err)
	}
	must(t, os.Symlink(modules, filepath.Join(a.dir, "node_modules")))
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Dir, cmd.Stderr = a.dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", program, err, out, &stderr)
	}
	return string(out)
}

func TestInertia(t *testing.T) {
	env := environment{startBrowser(t), startLaravel(t)}
	script := env.app.build(t, "esbuild", "--bundle", "inertia.js")
	for _, c := range []struct {
		name, config string
		want         int
	}{
		{"no proxy", "", 2},
		{"without the header", strings.Replace(recipe(t, "laravel"), ", {header: X-XSRF-TOKEN}", "", 1), 2},
		{"recipe", recipe(t, "laravel"), 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			v, text := env.newVisitor(t, newSite(t, env.app, c.config), form{}), rand.Text()
			v.open("/orders/create")
			eval[bool](v, "%s; true", script)
			v.doubleClick(text)
			if got := env.app.rows(t, text); got != c.want {
				t.Errorf("after a double click: got %d rows, want %d", got, c.want)
			}
			v.submit(text) // the response has changed the token
			if got := env.app.rows(t, text); got != c.want+1 {
				t.Errorf("after a resubmission: got %d rows, want %d", got, c.want+1)
			}
		})
	}
}

func TestNextActionState(t *testing.T) {
	t.Setenv("NEXT_TELEMETRY_DISABLED", "1")
	a := newApp(t, "next", testenv.RequireProgram(t, "node"))
	env := environment{startBrowser(t), a}
	a.build(t, "next", "build", "--webpack", "--experimental-build-mode=compile")
	host, port, _ := strings.Cut(a.addr, ":")
	serve(t, a.dir, a.addr, filepath.Join(a.dir, "node_modules/.bin/next"), "start", "--hostname", host, "--port", port)

	const guarded = `
store: {type: memory}
routes:
  - name: orders
    path: /
    preset: form
    key_from: [{fingerprint: 10m}]
    identity: {from: [{cookie: session}]}
`
	for _, c := range []struct {
		name, config string
		pages        []string
		clicks, want int
	}{
		{"double click without a proxy", "", []string{"/"}, 2, 2},
		{"double click", guarded, []string{"/"}, 2, 2},
		{"double click on a disabled button", guarded, []string{"/?disable"}, 2, 1},
		{"reload and resubmit", guarded, []string{"/", "/"}, 1, 1},
		{"two products", guarded, []string{"/?product=tea", "/?product=coffee"}, 1, 2},
		{"ignoring field 0 loses a product", guarded + `    fingerprint: {ignore: ["0"]}`, []string{"/?product=tea", "/?product=coffee"}, 1, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			v, text := env.newVisitor(t, newSite(t, a, c.config), form{}), rand.Text()
			for _, page := range c.pages {
				v.submitAction(page, text, c.clicks)
			}
			if got := a.rows(t, text); got != c.want {
				t.Errorf("got %d rows, want %d", got, c.want)
			}
		})
	}
}

// submitAction opens a Next.js page, clicks its button while responses are held, and waits until no
// action is pending.
func (v *visitor) submitAction(page, text string, clicks int) {
	v.t.Helper()
	v.open(page)
	v.await("document.forms.length > 0")
	// Remove the query, so that only the action's arguments name the product.
	eval[bool](v, `document.cookie = "session=ann"; history.replaceState(null, "", "/"); true`)
	func() {
		v.site.hold.Lock()
		defer v.site.hold.Unlock()
		for range clicks {
			v.fill(text)
			v.click()
		}
	}()
	v.await(`document.querySelector("output") !== null`)
}
