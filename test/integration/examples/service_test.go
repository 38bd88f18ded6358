// Package examples tests the services in examples/exactly-once behind the real proxy, and the
// script that checks them.
package examples

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func TestMain(m *testing.M) { harness.Main(m) }

const (
	examplesDir = "../../../examples/exactly-once"
	nodeModules = "../../../.cache/examples/node_modules"
	python      = "/usr/bin/python3" // another python3 on PATH would not find Debian's packages
)

func readFile(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// A database has the examples' tables.
type database struct {
	addr   string
	urlAt  func(addr string) string
	client []string // followed by SQL, prints the bare result
}

func startPostgres(t *testing.T) *database {
	server := testenv.StartPostgres(t)
	db := &database{addr: server.Addr(), urlAt: server.URLAt, client: []string{testenv.RequireProgram(t, "psql"), server.URL(), "-qAtc"}}
	db.createTables(t, "postgres.sql")
	return db
}

func startMariaDB(t *testing.T) *database {
	dir, addr := t.TempDir(), testenv.FreeAddr()
	port := "--port=" + strconv.Itoa(testenv.Port(addr))
	if err := os.Mkdir(filepath.Join(dir, "bank"), 0o700); err != nil { // a directory is a database
		t.Fatal(err)
	}
	testenv.StartProcess(t, testenv.Command(testenv.RequireProgram(t, "mariadbd"), "--no-defaults", "--user=root", "--skip-grant-tables",
		"--innodb-log-file-size=8M", "--datadir="+dir, "--socket=mysql.sock", "--bind-address=127.0.0.1", port), testenv.Listens(addr))
	db := &database{
		addr: addr, urlAt: func(addr string) string { return "mysql://root@" + addr + "/bank" },
		client: []string{testenv.RequireProgram(t, "mariadb"), "--no-defaults", "--host=127.0.0.1", port, "--user=root", "--database=bank", "-NBe"},
	}
	db.createTables(t, "mariadb.sql")
	return db
}

func (db *database) createTables(t *testing.T, schema string) {
	db.query(t, "\n"+readFile(t, examplesDir, "sql", schema)+readFile(t, examplesDir, "sql/sample.sql"))
}

func (db *database) query(t *testing.T, sql string) string {
	t.Helper()
	out, err := exec.Command(db.client[0], append(db.client[1:len(db.client):len(db.client)], sql)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", sql, err, out)
	}
	return strings.TrimSpace(string(out))
}

// An example is a directory of examples/exactly-once.
type example struct {
	name          string
	startDatabase func(*testing.T) *database
	command       func(t *testing.T, dir, addr string) *exec.Cmd
}

var (
	goExample = example{"go", startPostgres, func(t *testing.T, dir, _ string) *exec.Cmd {
		program := filepath.Join(dir, "service")
		if out, err := exec.Command("go", "build", "-trimpath", "-o", program, dir+"/main.go", dir+"/once.go").CombinedOutput(); err != nil {
			t.Fatalf("build the service: %v\n%s", err, out)
		}
		return testenv.Command(program)
	}}
	expressExample = example{"express", startPostgres, func(t *testing.T, dir, _ string) *exec.Cmd {
		modules, _ := filepath.Abs(nodeModules)
		if _, err := os.Stat(modules); err != nil {
			testenv.Unavailable(t, "make test SUITE=examples installs Express from npm: %v", err)
		}
		if err := os.Symlink(modules, filepath.Join(dir, "node_modules")); err != nil {
			t.Fatal(err)
		}
		return testenv.Command(testenv.RequireProgram(t, "node"), "server.js")
	}}
	djangoExample = example{"django", startPostgres, func(*testing.T, string, string) *exec.Cmd {
		return testenv.Command(python, "service.py")
	}}
	phpExample = example{"php", startMariaDB, func(t *testing.T, _, addr string) *exec.Cmd {
		cmd := testenv.Command(testenv.RequireProgram(t, "php"), "-S", addr, "index.php")
		cmd.Env = append(cmd.Environ(), "PHP_CLI_SERVER_WORKERS=4")
		cmd.SysProcAttr.Setpgid = true // so that the workers are killed too
		return cmd
	}}
)

// An edit replaces text in a file of an example.
type edit struct{ file, old, new string }

// start runs a copy of the example with the given edits, and returns its address.
func (e example) start(t *testing.T, databaseURL string, edits ...edit) string {
	dir, addr := t.TempDir(), testenv.FreeAddr()
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(examplesDir, e.name))); err != nil {
		t.Fatal(err)
	}
	for _, edit := range edits {
		text := readFile(t, dir, edit.file)
		if !strings.Contains(text, edit.old) {
			t.Fatalf("%s no longer contains %q", edit.file, edit.old)
		}
		harness.WriteFile(t, filepath.Join(dir, edit.file), strings.Replace(text, edit.old, edit.new, 1))
	}
	cmd := e.command(t, dir, addr)
	cmd.Dir, cmd.Env = dir, append(cmd.Environ(), "DATABASE_URL="+databaseURL, "PORT="+strconv.Itoa(testenv.Port(addr)))
	testenv.StartProcess(t, cmd, testenv.Listens(addr))
	return addr
}
