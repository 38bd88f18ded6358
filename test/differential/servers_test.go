//go:build linux

package differential

import (
	"bytes"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"idemproxy/test/testenv"
)

// timeout is the limit for every wait in these tests. It is long enough to allow for a busy
// machine.
const timeout = time.Minute

// Installation paths on Debian. The interpreter's path is absolute because a different python3 on
// PATH would not find Debian's packages.
const (
	python        = "/usr/bin/python3"
	pythonModules = "/usr/lib/python3/dist-packages"
	nodeModules   = "/usr/share/nodejs"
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
}

// forEachServer runs test against a new deployment of each server.
func forEachServer(t *testing.T, test func(*testing.T, deployment)) {
	testenv.SkipShort(t, "builds the program")
	program := os.Getenv("TEST_PROGRAM")
	if program == "" {
		program = filepath.Join(t.TempDir(), "idemproxy")
		if out, err := exec.Command("go", "build", "-o", program, "../../cmd/idemproxy").CombinedOutput(); err != nil {
			t.Fatalf("build idemproxy: %v\n%s", err, out)
		}
	}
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
		testenv.Unavailable(t, "%s is not installed; run make test-differential: %v\n%s", s.name, err, out)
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
	startProcess(t, cmd, "http://"+addr+"/static/receipt.txt")
	return addr
}

func serverCommand(args []string) *exec.Cmd {
	const unpacked = "../../../.cache/services/root" // where scripts/services.sh unpacks packages
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH="+unpacked+pythonModules,
		"NODE_ENV=production", "NODE_PATH="+nodeModules+":"+unpacked+nodeModules)
	return cmd
}

func startProxy(t *testing.T, program, upstream string) (addr string) {
	addr, admin := testenv.FreeAddr(), testenv.FreeAddr()
	cmd := exec.Command(program, "serve", "--upstream", "http://"+upstream)
	cmd.Env = append(os.Environ(), "IDEMPROXY_SERVER_LISTEN="+addr, "IDEMPROXY_ADMIN_LISTEN="+admin, "GORACE=halt_on_error=1")
	startProcess(t, cmd, "http://"+admin+"/readyz")
	return addr
}

// startProcess runs cmd until the test ends and waits for readyURL to return 200.
func startProcess(t *testing.T, cmd *exec.Cmd, readyURL string) {
	var log bytes.Buffer
	cmd.Stdout, cmd.Stderr = &log, &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	must(t, cmd.Start())
	t.Cleanup(func() {
		syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		cmd.Wait()
		if t.Failed() {
			t.Logf("last output of %v:\n%s", cmd, log.Bytes()[max(0, log.Len()-4000):])
		}
	})
	probe := http.Client{Timeout: timeout}
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if res, err := probe.Get(readyURL); err == nil {
			res.Body.Close()
			if res.StatusCode == 200 {
				return
			}
		}
	}
	t.Fatalf("%v is not ready after %v", cmd, timeout)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
