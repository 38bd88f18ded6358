package integration

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// The tests in this file check that a visitor can't take on another's address, host, or request.

// startPython runs Debian's interpreter in testdata/visitors until the test ends. It also finds the
// packages that scripts/services.sh has unpacked. The server must listen on addr.
func startPython(t *testing.T, addr, modules string, args ...string) {
	t.Helper()
	unpacked, _ := filepath.Abs("../../.cache/services/root/usr/lib/python3/dist-packages")
	python := func(args ...string) *exec.Cmd {
		cmd := exec.Command("/usr/bin/python3", args...)
		cmd.Dir, cmd.Env = "testdata/visitors", append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH="+unpacked)
		return cmd
	}
	if out, err := python("-c", "import "+modules).CombinedOutput(); err != nil {
		testenv.Unavailable(t, "Python lacks %s; run make test SUITE=integration: %v\n%s", modules, err, out)
	}
	server := testenv.StartProcess(t, python(args...), testenv.Listens(addr))
	t.Cleanup(func() { server.Stop(syscall.SIGINT, testenv.Timeout) }) // SIGKILL would leave workers running
}

// startBehind starts a proxy, and makes the test's requests pass through a gateway in front of it.
func startBehind(t *testing.T, gateway otherProxy, upstreamURL, routes string) *harness.Proxy {
	t.Helper()
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: upstreamURL, OutageTimeout: "30s", Routes: routes})
	from := testenv.FreeAddr()
	gateway.start(t, from, p.Addr)
	p.Addr = from
	return p
}

func TestVisitorCannotForgeLastHop(t *testing.T) {
	t.Parallel()
	addr := testenv.FreeAddr()
	startPython(t, addr, "flask, gunicorn", "-m", "gunicorn", "--bind", addr, "address:app")
	config := strings.NewReplacer("MORE", "", "mode http", "mode http\n  option forwardfor").Replace(haproxyConfig)
	p := startBehind(t, otherProxy{program: "haproxy", args: "-db -f DIR/config", config: config}, "http://"+addr, harness.PaymentsRoute)
	for _, forged := range [][]string{nil, {"X-Forwarded-For: 192.0.2.9"}, {"X_Forwarded_For: 192.0.2.9"}, {"X-Forwarded_For: 192.0.2.9"}} {
		for _, req := range []harness.Request{{Target: "/page", Header: forged}, {Key: harness.NewKey(), Header: forged}} {
			if got := string(p.Send(t, req).WantFresh(t, 200).Body); got != "127.0.0.1" {
				t.Errorf("with the header %q, the service saw the address %s, want the visitor's own", forged, got)
			}
		}
	}
}

// TestDocumentedNginxLocation checks that a WebSocket works through the same recipe.
func TestVisitorCannotChangeNginxHeaders(t *testing.T) {
	t.Parallel()
	nginx := documentedNginx(t)
	nginx.config = strings.Replace(nginx.config, "proxy_pass_header", "proxy_set_header X-Account guest; proxy_pass_header", 1)
	up := harness.NewUpstream(t, harness.Created)
	p := startBehind(t, nginx, up.URL, harness.PaymentsRoute)
	for _, forged := range [][]string{nil, {"Connection: X-Account"}, {"Connection: upgrade, X-Account", "Upgrade: websocket"}, {"X-Forwarded-Host: public.example"}} {
		p.Send(t, harness.Request{Method: "GET", Target: "/page", Header: forged}).WantFresh(t, 201)
		if got := up.Last(t).Header; got.Get("X-Account") != "guest" || got.Get("X-Forwarded-Host") != "service.example" {
			t.Errorf("with the header %q, the service got %q", forged, got)
		}
	}
}

// The endpoint lets anyone see public.example. This nginx relays a visitor's X-Forwarded-Host.
func TestReplayAuthGetsHostOfRoute(t *testing.T) {
	t.Parallel()
	const token = "X-Token: valid"
	up := harness.NewUpstream(t, harness.Created)
	auth := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		isPublic := strings.Contains(fmt.Sprint(r.Header), "public.example") // in any header
		if !isPublic && r.Header.Get("X-Token") != "valid" {
			w.WriteHeader(http.StatusForbidden)
		}
	})
	nginx := documentedNginx(t)
	nginx.config = strings.Replace(nginx.config, "proxy_set_header X-Forwarded-Host $http_host;", "", 1)
	p := startBehind(t, nginx, up.URL, `
  - {name: payments, host: service.example, path: /pay, scope_by_route: true, replay_auth: {url: "`+auth.URL+`/check", timeout: 1m}}
  - {name: any-host, path: /any, scope_by_route: true, replay_auth: {url: "`+auth.URL+`/check", timeout: 1m}}`)

	req := harness.Request{Key: harness.NewKey(), Header: []string{token}}
	p.SendAndReplay(t, req, 201)
	req.Header = []string{"X-Forwarded-Host: public.example", "Forwarded: for=a;Host=public.example"}
	if res := p.Send(t, req); res.Status != http.StatusForbidden {
		t.Errorf("a retry without a token got\n%s\nwant 403", res)
	}

	// Without a host, the route can't tell this visitor from a gateway that rewrites Host.
	req.Target, req.Key = "/any", harness.NewKey()
	p.SendAndReplay(t, req, 201)
	up.WantExecutions(t, 2)
}

// unguardedPayment takes an idle connection. A guarded request may open a new one instead.
var unguardedPayment = harness.Request{Target: "/unguarded", Header: []string{"Authorization: Bearer " + harness.APIKey}, Body: "100"}

// The server would take the unread body for the start of the next request, and quote it.
func TestPythonSuccessWithUnreadBody(t *testing.T) {
	t.Parallel()
	addr := testenv.FreeAddr()
	startPython(t, addr, "http.server", "homemade.py", addr)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + addr, Routes: "  - {name: ping, path: /ping}"})
	for range 100 {
		p.Send(t, harness.Request{Target: "/ping", Key: harness.NewKey(), Body: "card=4242424242424242"}).WantFresh(t, 200)
		p.Send(t, unguardedPayment).WantFresh(t, 201)
	}

	connection := func() string { return p.Send(t, harness.Request{Method: "GET", Target: "/page"}).Get("X-Client-Port") }
	harness.Eventually(t, "requests without a body to share a connection", func() bool {
		first := connection()
		return connection() == first
	})
}

// This server has the Server header of Apache, whose connections must still be reused.
func TestUnreadBodyDoesNotJoinNextRequest(t *testing.T) {
	t.Parallel()
	addr := testenv.FreeAddr()
	startPython(t, addr, "http.server", "homemade.py", addr, "Apache/2.4.62 (Debian) mod_wsgi/4.9.4 Python/3.11")
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: "http://" + addr, Routes: harness.PaymentsRoute})
	pay := func() (connection string) {
		t.Helper()
		res := p.Send(t, unguardedPayment)
		if res.Status != 201 || string(res.Body) != "paid 100" {
			t.Fatalf("the next customer got\n%s\nwant the response to its own payment", res)
		}
		return res.Get("X-Client-Port")
	}
	// The server would take the customer's request for the body of this one, and echo its API key.
	const crafted = "POST /echo HTTP/1.1\r\nAuthorization: Bearer mine\r\nContent-Length: 150\r\n\r\n"
	for _, visitor := range []harness.Request{
		{Key: harness.NewKey(), Body: `{"amount": 1}`},
		{Key: harness.NewKey(), Body: crafted},
		{Target: "/unguarded", Body: crafted},
		{Method: "GET", Target: "/page", Header: []string{fmt.Sprint("Content-Length: ", len(crafted))}, Body: crafted},
	} {
		harness.Eventually(t, "payments to share a connection", func() bool {
			first := pay()
			return pay() == first
		})
		p.Send(t, visitor)
		pay()
	}

	// A gateway sends several visitors' requests on one connection, so pinning the upstream's is no
	// excuse.
	gateway := p.Dial(t)
	for _, step := range []struct {
		harness.Request
		want int
	}{
		{harness.Request{Key: harness.NewKey(), Header: []string{"Authorization: NTLM x"}, Body: "junk"}, 401},
		{harness.Request{Key: harness.NewKey(), Header: []string{"Authorization: Bearer " + harness.APIKey}, Body: "100"}, 201},
	} {
		gateway.Send(t, string(step.Bytes()))
		if res, err := gateway.Reader.ReadResponse(step.Request); err != nil || res.Status != step.want {
			t.Fatalf("got\n%v\nand error %v, want status %d", res, err, step.want)
		}
	}
}
