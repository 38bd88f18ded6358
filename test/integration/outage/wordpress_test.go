package outage

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/support/testenv"
)

func startWordPress(t *testing.T) site {
	t.Helper()
	db := startMariaDB(t)
	return site{
		url: "http://" + serveWordPress(t, db, ""), path: "/wp-admin/admin-post.php", query: "?action=pay",
		stopDatabase: db.Stop, startDatabase: db.start,
		payments: func() string { return db.query("SELECT item FROM shop.payments") },
	}
}

// serveWordPress starts WordPress on PHP's own server, with a must-use plugin, and returns its
// address. Its packages load files from absolute paths, so they must be installed, and not just
// unpacked.
func serveWordPress(t *testing.T, db *mariaDB, plugin string) (addr string) {
	t.Helper()
	const installed = "/usr/share/wordpress"
	if _, err := os.Stat(installed); err != nil {
		testenv.Unavailable(t, "WordPress is not installed; run make test SUITE=integration as root with INSTALL_PACKAGES=true: %v", err)
	}
	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS("testdata/wordpress")))
	for _, name := range []string{"wp-admin", "wp-includes", "wp-load.php", "wp-settings.php"} {
		must(t, os.Symlink(filepath.Join(installed, name), filepath.Join(dir, name)))
	}
	plugins := filepath.Join(dir, "wp-content/mu-plugins")
	must(t, os.MkdirAll(plugins, 0o700))
	must(t, os.WriteFile(filepath.Join(plugins, "health.php"), []byte(plugin), 0o600))

	php := func(args ...string) *exec.Cmd {
		cmd := testenv.Command(testenv.RequireProgram(t, "php"), args...)
		cmd.Dir = dir
		cmd.Env = append(testenv.Environ(), "DATABASE="+db.addr)
		return cmd
	}
	output(t, php("install.php"))
	addr = testenv.FreeAddr()
	server := php("-d", "auto_prepend_file="+filepath.Join(dir, "prepend.php"), "-S", addr, "-t", installed)
	testenv.StartProcess(t, server, testenv.Listens(addr))
	return addr
}

// A mariaDB is a MariaDB server that accepts any user, and has the database "shop".
type mariaDB struct {
	t         *testing.T
	dir, addr string
	process   *testenv.Process
}

func startMariaDB(t *testing.T) *mariaDB {
	t.Helper()
	db := &mariaDB{t: t, dir: t.TempDir(), addr: testenv.FreeAddr()}
	must(t, os.Mkdir(filepath.Join(db.dir, "shop"), 0o700))
	db.start()
	return db
}

func (db *mariaDB) portFlag() string { return "--port=" + strconv.Itoa(testenv.Port(db.addr)) }

func (db *mariaDB) start() {
	args := strings.Fields("--no-defaults --user=root --skip-grant-tables --skip-innodb --default-storage-engine=MyISAM --socket=mysql.sock --bind-address=127.0.0.1")
	cmd := testenv.Command(testenv.RequireProgram(db.t, "mariadbd"), append(args, "--datadir="+db.dir, db.portFlag())...)
	db.process = testenv.StartProcess(db.t, cmd, testenv.Listens(db.addr))
}

func (db *mariaDB) Stop() { db.process.Stop(syscall.SIGTERM, testenv.Timeout) }

func (db *mariaDB) url() string { return "mysql://root@" + db.addr + "/shop" }

func (db *mariaDB) query(sql string) string {
	return output(db.t, exec.Command(testenv.RequireProgram(db.t, "mariadb"), "--no-defaults", "--host=127.0.0.1", db.portFlag(), "--execute", sql))
}

func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
