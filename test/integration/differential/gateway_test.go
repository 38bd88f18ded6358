//go:build linux

package differential

import (
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

var (
	limitedExpress = server{"Express", []string{"node", "-e", "require('express')"}, []string{"node", "limited_app.js"}}
	httpsDjango    = server{"Django", []string{python, "-c", "import django, gunicorn"}, []string{python, "-m", "gunicorn", "--bind", "fd://3", "https_app:app"}}
)

const (
	forgedLocalhost = "X-Forwarded-For:127.0.0.1"
	preserve        = "IDEMPROXY_SERVER_FORWARDED_FOR=preserve"
	remoteGateway   = "proxy_bind 127.0.0.2;" // trusted by default, but not localhost
	sendsHTTPS      = "proxy_set_header X-Forwarded-Proto https;"
	sendsUser       = "proxy_set_header X-Forwarded-User alice;"
)

func TestVisitorsKeepTheirAddresses(t *testing.T) {
	program := testenv.RequireBinary(t)
	app := limitedExpress.start(t, t.TempDir())
	guide, err := os.ReadFile("../../../docs/guides/reverse-proxies.md")
	must(t, err)
	recipe := string(regexp.MustCompile(`(?s)proxy_pass http://127.0.0.1:8080;(.*?)\n}`).FindSubmatch(guide)[1])
	visit := func(t *testing.T, gateway string) {
		for i := range 30 {
			visitor := fmt.Sprint("127.0.1.", i+1)
			wantOrder(t, visitor, gateway, "200 "+visitor)
			wantOrder(t, visitor, gateway, "200 "+visitor, forgedLocalhost, "Connection:X-Forwarded-For")
		}
	}
	t.Run("no proxy", func(t *testing.T) { visit(t, startNginx(t, app, recipe)) })
	t.Run("local gateway", func(t *testing.T) { visit(t, startNginx(t, startProxy(t, program, app), recipe)) })
	t.Run("preserve", func(t *testing.T) {
		proxy := startProxy(t, program, app, preserve, "IDEMPROXY_SERVER_TRUSTED_PROXIES=127.0.0.2")
		visit(t, startNginx(t, proxy, remoteGateway+recipe))
		wantOrder(t, "127.0.0.3", proxy, "200 127.0.0.3", forgedLocalhost)
		wantOrder(t, "127.0.0.2", proxy, "200 127.0.0.2", "X-Forwarded-For:")
		wantOrder(t, "127.0.0.2", proxy, "200 127.0.0.1", forgedLocalhost) // the documented risk
	})
	t.Run("append stops a forgery through a NAT", func(t *testing.T) {
		wantOrder(t, "127.0.0.4", startProxy(t, program, app), "200 127.0.0.4", forgedLocalhost)
	})
}

func TestSchemeReachesDjango(t *testing.T) {
	program := testenv.RequireBinary(t)
	app := httpsDjango.start(t, t.TempDir())
	for _, tc := range []struct{ name, trusted, directives, direct, proxied string }{
		{"X-Forwarded-Ssl for gunicorn", "loopback", "proxy_set_header X-Forwarded-Ssl on;", "200 anonymous", "200 anonymous"},
		{"plain HTTP", "loopback", "", "301 ", "301 "},
		{"unlisted balancer", "private", sendsHTTPS, "200 anonymous", "200 anonymous"},
		{"forged user", "private", sendsHTTPS + sendsUser, "200 alice", "200 anonymous"},
		{"forged scheme without gateways", "", sendsHTTPS, "200 anonymous", "301 "},
	} {
		t.Run(tc.name, func(t *testing.T) {
			proxy := startProxy(t, program, app, "IDEMPROXY_SERVER_TRUSTED_PROXIES="+tc.trusted)
			wantOrder(t, "127.0.1.1", startNginx(t, app, tc.directives), tc.direct)
			wantOrder(t, "127.0.1.1", startNginx(t, proxy, tc.directives), tc.proxied)
		})
	}
}

// The test runs itself again in a network namespace, whose loopback interface has the balancer's
// address.
func TestLinkLocalBalancer(t *testing.T) {
	const balancer = "169.254.169.126"
	program := testenv.RequireBinary(t)
	if os.Getenv("TEST_IN_NAMESPACE") == "" {
		const setup = "ip link set lo up && ip address add " + balancer + " dev lo"
		if out, err := exec.Command("unshare", "--net", "sh", "-c", setup).CombinedOutput(); err != nil {
			t.Skipf("cannot create a network namespace: %v: %s", err, out)
		}
		cmd := exec.Command("unshare", "--net", "sh", "-c", setup+` && exec "$0" -test.run "$1"`, os.Args[0], t.Name())
		cmd.Env = append(os.Environ(), "TEST_IN_NAMESPACE=1", "TEST_PROGRAM="+program)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	app := httpsDjango.start(t, t.TempDir())
	for _, next := range []string{app, startProxy(t, program, app)} {
		wantOrder(t, "127.0.1.1", startNginx(t, next, "proxy_bind "+balancer+";"+sendsHTTPS+sendsUser), "200 alice")
	}
}

// startNginx starts a gateway in front of next, with the given directives in its location.
func startNginx(t *testing.T, next, directives string) (addr string) {
	dir, addr := t.TempDir(), testenv.FreeAddr()
	must(t, os.WriteFile(dir+"/nginx.conf", fmt.Appendf(nil, `daemon off; master_process off; pid nginx.pid;
events {}
http {
  access_log off;
  client_body_temp_path 1; proxy_temp_path 2; fastcgi_temp_path 3; uwsgi_temp_path 4; scgi_temp_path 5;
  server { listen %s; location / { proxy_pass http://%s; %s
  } }
}`, addr, next, directives), 0o644))
	testenv.StartProcess(t, exec.Command(testenv.RequireProgram(t, "nginx"), "-e", "stderr", "-p", dir, "-c", "nginx.conf"), testenv.Listens(addr))
	return addr
}

// wantOrder sends an order with a new key from the given IP address, and checks the response's
// status and body.
func wantOrder(t *testing.T, from, addr, want string, fields ...string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+"/orders", nil)
	must(t, err)
	req.Header.Set("Idempotency-Key", rand.Text())
	for _, field := range fields {
		name, value, _ := strings.Cut(field, ":")
		req.Header.Add(name, value)
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	transport := &http.Transport{DialContext: dialer.DialContext}
	defer transport.CloseIdleConnections()
	res, err := transport.RoundTrip(req)
	must(t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	must(t, err)
	if got := fmt.Sprintf("%d %s", res.StatusCode, body); got != want {
		t.Errorf("from %s with %q: got %q, want %q", from, fields, got, want)
	}
}
