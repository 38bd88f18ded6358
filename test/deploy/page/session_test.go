package page

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"testing"

	"idemproxy/test/support/testenv"
)

// The site in testdata/session renews its session cookie in each response, and its route has no
// identity. A service worker queues each order, and sends the queue when the page asks it to.
func TestQueuedRetryDoesNotSignInAgain(t *testing.T) {
	t.Parallel()
	if out, err := exec.Command("/usr/bin/python3", "-c", "import flask").CombinedOutput(); err != nil {
		testenv.Unavailable(t, "Flask is not installed; run make test SUITE=page: %v\n%s", err, out)
	}
	addr := testenv.FreeAddr()
	testenv.StartProcess(t, exec.Command("/usr/bin/python3", "testdata/session/app.py", addr), testenv.Listens(addr))
	p := start(t, setup{upstream: "http://" + addr, routes: "[{name: api, path: '/api/{action}'}]"})
	// A network that loses the marked responses, including their cookies.
	target, _ := url.Parse(p.url)
	network := httputil.NewSingleHostReverseProxy(target)
	network.ModifyResponse = func(res *http.Response) error {
		if res.Request.Header.Get("X-Lose-Response") != "" {
			res.Header = http.Header{}
			res.StatusCode = http.StatusGatewayTimeout
		}
		return nil
	}
	site := httptest.NewServer(network)
	t.Cleanup(site.Close)
	b := openUnrestricted(t, site.URL)
	b.until("navigator.serviceWorker.controller != null")
	want := func(script, want string) {
		t.Helper()
		if got := js[string](b, script); got != want {
			t.Fatalf("%s: got %q, want %q", script, got, want)
		}
	}

	// The first response of each operation is lost, so only the replay can set its cookie.
	for _, step := range [][2]string{{"login", "alice 0"}, {"cart", "alice 1"}, {"logout", "guest 0"}, {"login", "alice 0"}} {
		want("loseResponse('/api/"+step[0]+"').then(sendQueue)", "replayed")
		want("get('/me')", step[1])
	}

	want("loseResponse('/api/cart').then(() => get('/signout')).then(sendQueue)", "replayed")
	want("get('/me')", "guest 0")
	want("get('/executions')", "5")
}
