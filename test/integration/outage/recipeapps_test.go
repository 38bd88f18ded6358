package outage

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/support/testenv"
)

var all = flag.Bool("all", false, "also test Rails and Laravel, which work only when they are installed")

const healthGuide = "docs/guides/health-path.md"

// recipe returns the code block under a heading of the guide.
func recipe(t *testing.T, heading string) string {
	t.Helper()
	section := excerpt(t, healthGuide, "\n### "+heading+"\n", "\n### ")
	blocks := regexp.MustCompile("(?s)```[^\n]+\n(.*?)```").FindAllStringSubmatch(section, -1)
	if len(blocks) != 1 {
		t.Fatalf("the recipe for %s has %d code blocks, want 1", heading, len(blocks))
	}
	return blocks[0][1]
}

// A recipeApp is a copy of an application in testdata/health, with a recipe of the guide in it. If
// the application has "POST /pay?seconds=N", that request stores a payment with an INSERT that
// takes N seconds.
type recipeApp struct {
	dir, addr string
	cmd       *exec.Cmd
}

// newRecipeApp copies the application that has the given file, and replaces that file's RECIPE
// comment with the recipe under a heading of the guide. The caller sets cmd.
func newRecipeApp(t *testing.T, file, heading string) *recipeApp {
	t.Helper()
	a := &recipeApp{dir: t.TempDir(), addr: testenv.FreeAddr()}
	must(t, os.CopyFS(a.dir, os.DirFS(filepath.Join("testdata/health", filepath.Dir(file)))))

	text, err := os.ReadFile(filepath.Join("testdata/health", file))
	must(t, err)
	a.write(t, filepath.Base(file), regexp.MustCompile(`(#|//) RECIPE\n`).ReplaceAllLiteralString(string(text), recipe(t, heading)))
	return a
}

func (a *recipeApp) write(t *testing.T, name, text string) {
	t.Helper()
	file := filepath.Join(a.dir, name)
	must(t, os.MkdirAll(filepath.Dir(file), 0o700))
	must(t, os.WriteFile(file, []byte(text), 0o600))
}

func (a *recipeApp) port() string { return strconv.Itoa(testenv.Port(a.addr)) }

// serve runs the application with more environment variables until the test ends, and returns its
// URL.
func (a *recipeApp) serve(t *testing.T, env ...string) string {
	t.Helper()
	a.cmd.Dir = a.dir
	a.cmd.Env = append(a.cmd.Environ(), env...)
	server := testenv.StartProcess(t, a.cmd, testenv.Listens(a.addr))
	t.Cleanup(func() { server.Stop(syscall.SIGINT, testenv.Timeout) }) // lets gunicorn end its worker
	return "http://" + a.addr
}

func requirePython(t *testing.T, modules string) {
	t.Helper()
	if out, err := python("-c", "import "+modules).CombinedOutput(); err != nil {
		testenv.Unavailable(t, "%s are missing; run make test SUITE=integration: %v\n%s", modules, err, out)
	}
}

func requireFile(t *testing.T, name string) {
	t.Helper()
	if _, err := os.Stat(name); err != nil {
		testenv.Unavailable(t, "run make test SUITE=test/integration/outage as root with INSTALL_PACKAGES=true: %v", err)
	}
}

func requireAll(t *testing.T) {
	t.Helper()
	if !*all {
		t.Skip("needs -all")
	}
}

func djangoApp(t *testing.T) *recipeApp {
	requirePython(t, "django, gunicorn, psycopg2")
	a := newRecipeApp(t, "django/shop.py", "Django")
	a.cmd = python("-m", "gunicorn", "--bind", a.addr, "--preload", "shop:app")
	return a
}

func flaskApp(t *testing.T) *recipeApp {
	requirePython(t, "flask, gunicorn, psycopg2, sqlalchemy")
	a := newRecipeApp(t, "flask/shop.py", "Flask")
	a.cmd = python("-m", "gunicorn", "--bind", a.addr, "--preload", "shop:app")
	return a
}

func fastAPIApp(t *testing.T) *recipeApp {
	requirePython(t, "fastapi, psycopg2, sqlalchemy, uvicorn")
	a := newRecipeApp(t, "fastapi/shop.py", "Flask")
	a.cmd = python("-m", "uvicorn", "--port", a.port(), "shop:app")
	return a
}

func asyncFastAPIApp(t *testing.T) *recipeApp {
	requirePython(t, "asyncpg, fastapi, sqlalchemy, uvicorn")
	a := newRecipeApp(t, "fastapi-async/shop.py", "FastAPI with an asynchronous engine")
	a.cmd = python("-m", "uvicorn", "--port", a.port(), "shop:app")
	return a
}

// railsApp returns an application with one thread, and thus one connection.
func railsApp(t *testing.T) *recipeApp {
	requireAll(t)
	requireFile(t, "/usr/share/doc/ruby-activerecord")
	a := newRecipeApp(t, "rails/config.ru", "Rails")
	a.cmd = testenv.Command("/usr/bin/puma", "--environment", "production", "--threads", "1:1", "--bind", "tcp://"+a.addr)
	return a
}

func laravelApp(t *testing.T) *recipeApp {
	requireAll(t)
	requireFile(t, "/usr/share/php/Illuminate/Foundation")
	a := newRecipeApp(t, "laravel/app.php", "Laravel")
	must(t, os.MkdirAll(filepath.Join(a.dir, "bootstrap/cache"), 0o700))
	a.cmd = testenv.Command("/usr/bin/php", "-S", a.addr, "index.php")
	return a
}

func laravelWorkerApp(t *testing.T) *recipeApp {
	a := laravelApp(t)
	a.cmd = testenv.Command("/usr/bin/php", "worker.php", a.addr)
	return a
}

func expressApp(t *testing.T) *recipeApp {
	cache, err := filepath.Abs("../../../.cache")
	must(t, err)
	modules := []string{cache + "/express/node_modules", cache + "/application/node_modules"}
	requireFile(t, modules[0]+"/express")
	requireFile(t, modules[1]+"/pg")

	a := newRecipeApp(t, "express/shop.cjs", "Express")
	a.cmd = testenv.Command(testenv.RequireProgram(t, "node"), "shop.cjs", a.port())
	a.cmd.Env = append(a.cmd.Environ(), "NODE_PATH="+strings.Join(modules, ":"))
	return a
}

func goApp(t *testing.T) *recipeApp {
	a := newRecipeApp(t, "go/main.go", "Go")
	program := filepath.Join(a.dir, "shop")
	output(t, exec.Command("go", "build", "-trimpath", "-o", program, filepath.Join(a.dir, "main.go")))
	a.cmd = testenv.Command(program, a.addr)
	return a
}
