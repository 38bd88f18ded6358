package proxy

import (
	"bufio"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
	"idemproxy/test/support/testenv"
)

func guardsGET(r *policy.Rule) {
	r.Methods, r.MissingHeader, r.KeyFrom = []string{"GET"}, policy.MissingPassThrough, []policy.KeySource{{Query: "id"}}
}

func TestGuardedGET(t *testing.T) {
	t.Parallel()
	const get, end = "GET /cb?id=1 HTTP/1.1\r\nHost: x\r\n", "\r\n"
	for name, tc := range map[string]struct {
		first      string
		status     int
		executions int64 // after the first request and two plain ones
	}{
		"plain":          {get, 200, 1},
		"HTTP/1.0":       {"GET /cb?id=1 HTTP/1.0\r\nHost: x\r\n", 200, 1},
		"range":          {get + "Range: bytes=0-1\r\n", 200, 1},
		"conditional":    {get + "If-None-Match: *\r\n", 200, 1},
		"upgrade":        {get + "Connection: Upgrade\r\nUpgrade: websocket\r\n", 400, 1},
		"no key":         {"GET /cb HTTP/1.1\r\nHost: x\r\nRange: bytes=0-1\r\n", 206, 2},
		"HEAD":           {"HEAD /cb?id=1 HTTP/1.1\r\nHost: x\r\n", 405, 1},
		"HEAD, no key":   {"HEAD /cb HTTP/1.1\r\nHost: x\r\n", 200, 2},
		"HEAD, bad key":  {"HEAD /cb?id=1&id=2 HTTP/1.1\r\nHost: x\r\n", 405, 1},
		"HEAD, lenient":  {"HEAD /CB/?id=1 HTTP/1.1\r\nHost: x\r\n", 405, 1},
		"HEAD override":  {"POST /cb?id=1 HTTP/1.1\r\nHost: x\r\nX-HTTP-Method-Override: HEAD\r\n", 400, 1},
		"canonical host": {"GET /cb?id=1 HTTP/1.1\r\nHost: old\r\n", 301, 1},
	} {
		t.Run(name, func(t *testing.T) {
			var executed atomic.Int64
			f := newTestProxy(t, options(serve(t, func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get("X-Forwarded-Host") == "old" {
					http.Redirect(w, r, "http://x"+r.RequestURI, http.StatusMovedPermanently)
					return
				}
				executed.Add(1)
				http.ServeContent(w, r, "", time.Time{}, strings.NewReader("credited"))
			}), ruleFor("/cb", guardsGET)))
			if got := f.statusOf(tc.first + end); got != tc.status {
				t.Errorf("got status %d, want %d", got, tc.status)
			}
			for range 2 {
				if res, body := f.send(get + end); res.StatusCode != http.StatusOK || body != "credited" {
					t.Errorf("got %d %q, want the whole response", res.StatusCode, body)
				}
			}
			if got := executed.Load(); got != tc.executions {
				t.Errorf("got %d executions, want %d", got, tc.executions)
			}
		})
	}
}

func TestHEADOnRouteThatRequiresIdentity(t *testing.T) {
	t.Parallel()
	var executed atomic.Int64
	f := newTestProxy(t, options(serve(t, func(http.ResponseWriter, *http.Request) { executed.Add(1) }),
		ruleFor("/cb", guardsGET, func(r *policy.Rule) {
			r.MissingHeader, r.IdentityHeader = policy.MissingDerive, "X-Account"
		})))
	for target, want := range map[string]int{"/cb": 200, "/cb?id=1": 405} {
		if got := f.statusOf("HEAD " + target + " HTTP/1.1\r\nHost: x\r\n\r\n"); got != want {
			t.Errorf("%s: got status %d, want %d", target, got, want)
		}
	}
	if got := executed.Load(); got != 1 {
		t.Errorf("got %d executions, want only that of the request without a key", got)
	}
}

func TestHEADOnRouteWithKeyInBody(t *testing.T) {
	t.Parallel()
	f := newTestProxy(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}),
		ruleFor("/cb", guardsGET, func(r *policy.Rule) {
			r.MissingHeader = policy.MissingDerive
			r.KeyFrom = append(r.KeyFrom, policy.KeySource{JSON: "/id"})
		})))
	for target, want := range map[string]int{"/cb": 200, "/cb?id=1": 405, "/cb?id=1&id=2": 405} {
		if got := f.statusOf("HEAD " + target + " HTTP/1.1\r\nHost: x\r\n\r\n"); got != want {
			t.Errorf("%s: got status %d, want %d", target, got, want)
		}
	}
}

// statusOf is like send, but does not read the body, which the response to a HEAD request lacks.
func (f *testProxy) statusOf(request string) int {
	f.Helper()
	c := f.dial(request)
	defer c.Close()
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		f.Fatalf("%q: %v", request, err)
	}
	return res.StatusCode
}

// The transport resends an ordinary GET if a keep-alive connection closes without a response.
func TestKeyedGETIsNeverResent(t *testing.T) {
	t.Parallel()
	failOpen := func(r *policy.Rule) { r.OnStoreFailure = policy.StorePassThrough }
	for name, tc := range map[string]struct {
		change     func(*policy.Rule)
		target     string // followed by the number of the attempt
		executions int64
		warns      bool // the error page says that the request may have taken effect
	}{
		"guarded":          {withMode(policy.ModeEnforce), "/cb?id=", 1, true},
		"store failure":    {failOpen, "/cb?id=", 1, false},
		"observed":         {withMode(policy.ModeObserve), "/cb?id=", 1, false},
		"no key":           {withMode(policy.ModeEnforce), "/cb?other=", 2, false},
		"observed, no key": {withMode(policy.ModeObserve), "/cb?other=", 2, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var executed, onReused atomic.Int64
			var addresses sync.Map
			o := options(serve(t, func(w http.ResponseWriter, r *http.Request) {
				_, reused := addresses.LoadOrStore(r.RemoteAddr, true)
				if r.URL.Path == "/cb" {
					if executed.Add(1); reused {
						onReused.Add(1)
					}
					panic(http.ErrAbortHandler)
				}
				_, _ = w.Write([]byte(r.RemoteAddr))
			}), ruleFor("/cb", guardsGET, tc.change))
			if name == "store failure" {
				o.Store = &faultyStore{o.Store, func(driver.ID, driver.Entry, func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
					return driver.Entry{}, false, errors.New("down")
				}}
			}
			f := newTestProxy(t, o)
			testenv.KeepBusy(t, f.server.Listener.Addr().String())
			attempts, page := 0, ""
			// The idle connection may expire before the request is sent. On a new one, each attempt
			// executes once.
			testenv.Eventually(t, "a request is sent on a keep-alive connection", func() bool {
				// Wait until the transport trusts the upstream enough to reuse connections.
				for previous, address := "none", ""; address != previous; time.Sleep(10 * time.Millisecond) {
					previous = address
					_, address = f.send("GET /address HTTP/1.1\r\nHost: x\r\n\r\n")
				}
				attempts++
				_, page = f.send("GET " + tc.target + strconv.Itoa(attempts) + " HTTP/1.1\r\nHost: x\r\nAccept: text/html\r\nSec-Fetch-Mode: navigate\r\n\r\n")
				return onReused.Load() > 0
			})
			if got, want := executed.Load(), int64(attempts-1)+tc.executions; got != want {
				t.Errorf("got %d executions of %d requests, want %d", got, attempts, want)
			}
			if tc.warns && !strings.Contains(page, "may have") {
				t.Errorf("the page does not warn of an unknown outcome: %s", page)
			}
		})
	}
}
