package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
	"idemproxy/test/support/testenv"
)

// The upstream receives the request target byte for byte, whether or not the request is guarded.
func TestTargetIsPreserved(t *testing.T) {
	got := ""
	f := newTestProxy(t, options(serve(t, func(_ http.ResponseWriter, r *http.Request) { got = r.RequestURI }),
		ruleFor("/g/{rest...}"), ruleFor("/p/{rest...}", func(r *policy.Rule) { r.MissingHeader = policy.MissingPassThrough })))
	for i, prefix := range []string{"/g", "/p", "/free", "//g", "//p", "//free"} {
		for j, rest := range []string{
			"/a", "/a/", "/a?", "/a?b=1;c=2", "/a?b=%zz&c", "/a?x=1&x=2&%78=3", "/a%2Fb", "/%61", "//a", "/./a", "/b/../a", "/a|b",
			"/a%20b?c=d+e", "/a;v=1", "/a?b=http://c//d", "/ä", "/a[1]?b[]=c", `/a?b\c`,
		} {
			target := prefix + rest
			request := post(target, fmt.Sprint(i, "-", j))
			if !strings.HasSuffix(prefix, "/g") {
				request = strings.Replace(request, "Idempotency-Key", "X-Other", 1)
			}
			want := target
			// net/http always re-escapes a path that starts with //
			if strings.HasPrefix(target, "//") {
				want = strings.NewReplacer("|", "%7C", "ä", "%C3%A4").Replace(target)
			}
			if res, body := f.send(request); res.StatusCode != 200 || got != want {
				t.Errorf("%s: got %d %q with upstream target %s, want 200 with %s", target, res.StatusCode, body, got, want)
			}
		}
	}
}

func TestPreserveHost(t *testing.T) {
	got := ""
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) { got = r.Host })
	for preserve, want := range map[bool]string{true: "x", false: strings.TrimPrefix(url, "http://")} {
		o := options(url, ruleFor("/g"))
		o.Upstream.PreserveHost = preserve
		f := newTestProxy(t, o)
		for _, path := range []string{"/g", "/free"} {
			if f.send(post(path, "k")); got != want {
				t.Errorf("preserve_host %v, %s: the upstream got Host %s, want %s", preserve, path, got, want)
			}
		}
	}
}

// An upstream connection that one client has authenticated with NTLM must not be reused for another
// client.
func TestAuthenticatedConnectionIsNotReused(t *testing.T) {
	var peers []string
	f := newTestProxy(t, options(serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/upload" {
			peers = append(peers, r.RemoteAddr)
		}
	}), ruleFor("/g")))
	testenv.KeepBusy(t, f.server.Listener.Addr().String())
	for _, path := range []string{"/g", "/free"} {
		f.send(post(path, "login", "Authorization: NTLM x"))
		login, last := peers[len(peers)-1], ""
		for i := 0; ; i++ { // repeat until some connection is reused
			f.send(post(path, fmt.Sprint(i)))
			peer := peers[len(peers)-1]
			if peer == login {
				t.Fatalf("%s: request %d reused the authenticated connection", path, i)
			}
			if peer == last {
				break
			}
			last = peer
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// If a request passes through during a store outage, its response is streamed rather than buffered.
func TestPassThroughIsNotBuffered(t *testing.T) {
	received := make(chan struct{})
	o := options(serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "2")
		_, _ = io.WriteString(w, "a")
		_ = http.NewResponseController(w).Flush()
		<-received
		_, _ = io.WriteString(w, "b")
	}), ruleFor("/g", func(r *policy.Rule) { r.OnStoreFailure = policy.StorePassThrough }))
	o.Store = &faultyStore{o.Store, func(driver.ID, driver.Entry, func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
		return driver.Entry{}, false, driver.ErrNotApplied
	}}
	c := newTestProxy(t, o).dial(post("/g", "k"))
	defer c.Close()
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err == nil {
		_, err = io.ReadFull(res.Body, make([]byte, 1))
	}
	close(received)
	if err != nil {
		t.Error(err)
	}
}

// An NTLM-authenticated connection to the replay_auth endpoint must not be reused either.
func TestAuthenticatedReplayAuthConnectionIsNotReused(t *testing.T) {
	var peers []string
	auth := serve(t, func(_ http.ResponseWriter, r *http.Request) { peers = append(peers, r.RemoteAddr) })
	f := newTestProxy(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/g", func(r *policy.Rule) {
		r.ReplayAuth.URL, r.ReplayScopeHeaders = policy.URL(auth), nil
	})))
	for _, login := range []string{"Basic x", "NTLM x", "NTLM x", "Basic x"} {
		f.send(post("/g", "k", "Authorization: "+login))
	}
	if len(peers) != 3 || peers[0] == peers[1] || peers[1] == peers[2] {
		t.Errorf("got authorization requests from %v, want 3 separate connections", peers)
	}
}

// Uploads that the upstream does not read must not stall other requests on the same HTTP/2
// connection.
func TestStalledUploadsDoNotBlockConnection(t *testing.T) {
	uploads, end := make(chan struct{}, 10), make(chan struct{})
	o := options(serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/upload" {
			uploads <- struct{}{}
			<-end
		}
	}), ruleFor("/pay"))
	o.Server.BodyTimeout = 5 * time.Second
	f := newTestProxy(t, o)
	client := http.Client{Transport: &http.Transport{Protocols: new(http.Protocols)}}
	client.Transport.(*http.Transport).Protocols.SetUnencryptedHTTP2(true)
	ctx, cancel := context.WithCancel(t.Context())
	var sent atomic.Int64
	send := func(path string, body io.Reader) (int, error) {
		r, err := http.NewRequestWithContext(ctx, "POST", f.server.URL+path, body)
		if err != nil {
			return 0, err
		}
		r.Header.Set("Idempotency-Key", "k")
		res, err := client.Do(r)
		if err != nil {
			return 0, err
		}
		return res.StatusCode, res.Body.Close()
	}
	var running sync.WaitGroup
	for range cap(uploads) {
		running.Go(func() { _, _ = send("/upload", endlessReader{&sent}) })
		<-uploads
	}
	for last := int64(-1); last != sent.Load(); time.Sleep(100 * time.Millisecond) { // wait until all buffers are full
		last = sent.Load()
	}
	if status, err := send("/pay", strings.NewReader("x")); status != 200 {
		t.Errorf("got status %d and error %v, want 200", status, err)
	}
	cancel()
	close(end)
	running.Wait()
}

type endlessReader struct{ sent *atomic.Int64 }

func (e endlessReader) Read(p []byte) (int, error) {
	e.sent.Add(int64(len(p)))
	return len(p), nil
}

// An early response reaches the client immediately, even if the client has not finished uploading
// the request body.
func TestEarlyResponse(t *testing.T) {
	for _, body := range []string{"", "too large"} {
		f := newTestProxy(t, options(serveBytes(t, fmt.Sprintf("HTTP/1.1 413 X\r\nContent-Length: %d\r\n\r\n%s", len(body), body)), ruleFor("/g")))
		for _, length := range []string{"Content-Length: 100000", "Transfer-Encoding: chunked"} {
			if res, got := f.send("POST /free HTTP/1.1\r\nHost: x\r\n" + length + "\r\n\r\n1\r\n"); res.StatusCode != 413 || got != body {
				t.Errorf("%s: got %d %q, want 413 %q", length, res.StatusCode, got, body)
			}
		}
	}
}

// The method is client-supplied data, so it must not be logged. The cleanup in newTestProxy fails
// the test if "SEKRIT" appears in the log.
func TestMethodIsNotLogged(t *testing.T) {
	f := newTestProxy(t, options(serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })))
	if res, _ := f.send("SEKRIT / HTTP/1.1\r\nHost: x\r\n\r\n"); res.StatusCode != 502 || f.logs.Len() == 0 {
		t.Errorf("got status %d and %d log entries, want 502 and at least 1", res.StatusCode, f.logs.Len())
	}
}

// forward_key controls whether the upstream receives the key, even during a store outage.
func TestForwardKey(t *testing.T) {
	got := make(chan string, 1)
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) { got <- r.Header.Get("Idempotency-Key") })
	for forward, want := range map[bool]string{true: "k", false: ""} {
		f := newTestProxy(t, options(url, ruleFor("/pay", func(r *policy.Rule) {
			r.ForwardKey, r.OnStoreFailure = forward, policy.StorePassThrough
		})))
		f.send(post("/pay", "k"))
		if key := <-got; key != want {
			t.Errorf("forward_key %v: upstream got key %q, want %q", forward, key, want)
		}
		f.options.Store.Close()
		f.send(post("/pay", "k"))
		if key := <-got; key != want {
			t.Errorf("forward_key %v, store closed: upstream got key %q, want %q", forward, key, want)
		}
	}
}
