package xml

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A service is a real server with its database. It has the user ann, whose password is "secret".
//
// An order passes a gate before it is stored if its name contains "early", and afterward if it
// contains "late". There, it adds a line to the file "arrivals", and waits while the file "closed"
// exists. It then needs the database again.
type service struct {
	dir, addr        string
	path, healthPath string
	command          func() *exec.Cmd
	process          *testenv.Process

	stopDatabase, startDatabase func()
	rows                        func(order string) int
}

func (s *service) start(t *testing.T) {
	cmd := s.command()
	cmd.Dir, cmd.SysProcAttr = s.dir, testenv.ChildAttr()
	cmd.SysProcAttr.Setpgid = true // so that a kill includes the workers of PHP
	s.process = testenv.StartProcess(t, cmd, testenv.Responds("http://"+s.addr+s.healthPath, 200))
}

func (s *service) closeGate(t *testing.T) {
	harness.WriteFile(t, filepath.Join(s.dir, "arrivals"), "")
	harness.WriteFile(t, filepath.Join(s.dir, "closed"), "")
}

func (s *service) openGate(t *testing.T) { must(t, os.Remove(filepath.Join(s.dir, "closed"))) }

func (s *service) awaitArrival(t *testing.T, order string) {
	t.Helper()
	harness.Eventually(t, order+" is at the gate", func() bool {
		return strings.Contains(testenv.LogFile(filepath.Join(s.dir, "arrivals")).String(), order+"\n")
	})
}

// startSOAP starts node's soap on PostgreSQL. auth is "basic", "wsse", or "negotiate", which
// imitates Kerberos.
func startSOAP(t *testing.T, auth string) *service {
	database := testenv.StartPostgres(t)
	database.Exec("CREATE TABLE payments (order_no text, amount text)")
	s := &service{
		dir: t.TempDir(), addr: testenv.FreeAddr(), path: "/soap", healthPath: "/health",
		stopDatabase: database.Kill, startDatabase: func() { database.Restart() },
		rows: func(order string) int {
			return int(database.Query("SELECT count(*) FROM payments WHERE order_no = $1", order))
		},
	}
	s.command = func() *exec.Cmd {
		cmd := node(t, "server.js")
		cmd.Env = append(cmd.Env, "AUTH="+auth, "DATABASE="+database.URL(), "PORT="+strconv.Itoa(testenv.Port(s.addr)))
		return cmd
	}
	s.start(t)
	return s
}

// startWordPress starts WordPress on PHP's own server and MariaDB.
func startWordPress(t *testing.T, _ string) *service {
	const installed = "/usr/share/wordpress"
	requireFile(t, installed)
	s := &service{dir: t.TempDir(), addr: testenv.FreeAddr(), path: "/xmlrpc.php", healthPath: "/wp-login.php"}
	must(t, os.CopyFS(s.dir, os.DirFS("testdata/wordpress")))
	for _, name := range []string{"wp-admin", "wp-includes", "wp-load.php", "wp-settings.php"} {
		must(t, os.Symlink(filepath.Join(installed, name), filepath.Join(s.dir, name)))
	}

	data, addr := filepath.Join(s.dir, "mysql"), testenv.FreeAddr()
	must(t, os.MkdirAll(filepath.Join(data, "wordpress"), 0o700))
	port := "--port=" + strconv.Itoa(testenv.Port(addr))
	var database *testenv.Process
	s.startDatabase = func() {
		database = testenv.StartProcess(t, testenv.Command(testenv.RequireProgram(t, "mariadbd"), "--no-defaults", "--user=root",
			"--skip-grant-tables", "--skip-innodb", "--default-storage-engine=MyISAM", "--datadir="+data, "--socket=mysql.sock",
			"--bind-address=127.0.0.1", port), testenv.Listens(addr))
	}
	s.stopDatabase = func() { database.Stop(syscall.SIGTERM, harness.Timeout) }
	s.rows = func(order string) int {
		count := output(t, exec.Command(testenv.RequireProgram(t, "mariadb"), "--no-defaults", "--host=127.0.0.1", port, "--skip-column-names",
			"--default-character-set=utf8mb4", "--execute", fmt.Sprintf("SELECT count(*) FROM wordpress.wp_posts WHERE post_type = 'post' AND post_title = '%s'", order)))
		n, err := strconv.Atoi(strings.TrimSpace(count))
		must(t, err)
		return n
	}
	s.startDatabase()

	php := func(args ...string) *exec.Cmd {
		cmd := testenv.Command("/usr/bin/php", args...)
		cmd.Dir, cmd.Env = s.dir, append(testenv.Environ(), "DATABASE="+addr, "PHP_CLI_SERVER_WORKERS=8")
		return cmd
	}
	output(t, php("install.php"))
	s.command = func() *exec.Cmd {
		return php("-d", "auto_prepend_file="+filepath.Join(s.dir, "prepend.php"), "-S", s.addr, "-t", installed)
	}
	s.start(t)
	return s
}

// node returns a command that runs a script in testdata/soap.
func node(t *testing.T, script string, args ...string) *exec.Cmd {
	modules := requireFile(t, "../../../.cache/xml/node_modules")
	cmd := testenv.Command(testenv.RequireProgram(t, "node"), append([]string{requireFile(t, "testdata/soap/"+script)}, args...)...)
	cmd.Env = append(testenv.Environ(), "NODE_PATH="+modules)
	return cmd
}

// requireFile returns the absolute path of a file that the suite has or installs.
func requireFile(t *testing.T, name string) string {
	t.Helper()
	if _, err := os.Stat(name); err != nil {
		testenv.Unavailable(t, "%v; run make test SUITE=xml", err)
	}
	path, err := filepath.Abs(name)
	must(t, err)
	return path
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
