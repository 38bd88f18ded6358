//go:build linux

package differential

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"idemproxy/test/support/testenv"
)

// Installation paths on Debian. The interpreter's path is absolute because a different python3 on
// PATH would not find Debian's packages.
const (
	python        = "/usr/bin/python3"
	pythonModules = "/usr/lib/python3/dist-packages"
)

// A server runs one implementation of the test API from testdata. It inherits its listener as file
// descriptor 3.
type server struct {
	name    string
	probe   []string // command that succeeds if the server is installed
	command []string // nil for the Go server, which runs in the test process
}

var servers = []server{
	{"FastAPI", []string{python, "-c", "import fastapi, multipart, uvicorn"}, []string{python, "fastapi_app.py"}},
	{"Flask", []string{python, "-c", "import flask, gunicorn"}, []string{python, "-m", "gunicorn", "--bind", "fd://3", "flask_app:app"}},
	{"Express", []string{"node", "-e", "require('express')"}, []string{"node", "express_app.js"}},
	{name: "Go"},
}

// A deployment is a running server with a proxy in front of it.
type deployment struct {
	serverAddr, proxyAddr string
	executionDir          string
	toProxy               http.RoundTripper // if not nil, all clients of the proxy share it
}

// forEachServer runs test against a new deployment of each server.
func forEachServer(t *testing.T, test func(*testing.T, deployment)) {
	program := testenv.RequireBinary(t)
	for _, s := range servers {
		t.Run(s.name, func(t *testing.T) {
			d := deployment{executionDir: t.TempDir()}
			d.serverAddr = s.start(t, d.executionDir)
			d.proxyAddr = startProxy(t, program, d.serverAddr)
			test(t, d)
		})
	}
}

func (s server) start(t *testing.T, executionDir string) (addr string) {
	if s.command == nil {
		app := httptest.NewServer(goApp{executionDir}.handler())
		t.Cleanup(app.Close)
		return app.Listener.Addr().String()
	}
	if out, err := serverCommand(s.probe).CombinedOutput(); err != nil {
		testenv.Unavailable(t, "%s is not installed; run make test SUITE=differential: %v\n%s", s.name, err, out)
	}
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(t, err)
	defer listener.Close()
	socket, err := listener.File()
	must(t, err)
	defer socket.Close()
	cmd := serverCommand(s.command)
	cmd.Env = append(cmd.Env, "EXECUTIONS="+executionDir)
	cmd.ExtraFiles = []*os.File{socket}
	addr = listener.Addr().String()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	testenv.StartProcess(t, cmd, testenv.Responds("http://"+addr+"/static/receipt.txt", http.StatusOK))
	return addr
}

func serverCommand(args []string) *exec.Cmd {
	// where scripts/services.sh unpacks packages
	const unpacked = "../../../../.cache/services/root"
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH="+unpacked+pythonModules, "NODE_ENV=production")
	return cmd
}

func startProxy(t *testing.T, program, upstream string, env ...string) (addr string) {
	addr, admin := testenv.FreeAddr(), testenv.FreeAddr()
	cmd := testenv.Command(program, "serve", "--upstream", "http://"+upstream)
	cmd.Env = append(cmd.Env, "IDEMPROXY_SERVER_LISTEN="+addr, "IDEMPROXY_ADMIN_LISTEN="+admin, "IDEMPROXY_STORE_TYPE=memory")
	cmd.Env = append(cmd.Env, env...)
	testenv.StartProcess(t, cmd, testenv.Responds("http://"+admin+"/readyz", http.StatusOK))
	return addr
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
