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
)

// TestTheTargetIsKept: the upstream gets the request target byte for byte, guarded or not,
// whatever it looks like.
func TestTheTargetIsKept(t *testing.T) {
	got := ""
	f := newFront(t, options(serve(t, func(_ http.ResponseWriter, r *http.Request) { got = r.RequestURI }),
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
			if strings.HasPrefix(target, "//") { // net/http writes such a path only as it escapes it
				want = strings.NewReplacer("|", "%7C", "ä", "%C3%A4").Replace(target)
			}
			if res, body := f.send(request); res.StatusCode != 200 || got != want {
				t.Errorf("%s: status %d, body %q, the upstream got %s", target, res.StatusCode, body, got)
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
		f := newFront(t, o)
		for _, path := range []string{"/g", "/free"} {
			if f.send(post(path, "k")); got != want {
				t.Errorf("preserve_host %v, %s: the upstream got Host %s, want %s", preserve, path, got, want)
			}
		}
	}
}

// TestLoginOfAConnection: a connection that a client has logged in is not used for another one.
func TestLoginOfAConnection(t *testing.T) {
	var peers []string
	f := newFront(t, options(serve(t, func(_ http.ResponseWriter, r *http.Request) { peers = append(peers, r.RemoteAddr) }), ruleFor("/g")))
	for _, path := range []string{"/g", "/free"} {
		f.send(post(path, "login", "Authorization: NTLM x"))
		login, last := peers[len(peers)-1], ""
		for i := 0; ; i++ { // until a connection is used again
			f.send(post(path, fmt.Sprint(i)))
			peer := peers[len(peers)-1]
			if peer == login {
				t.Fatalf("%s: request %d came over the connection with the login", path, i)
			}
			if peer == last {
				break
			}
			last = peer
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// TestPassThroughIsNotHeldBack: also without the store a response is delivered as it comes.
func TestPassThroughIsNotHeldBack(t *testing.T) {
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
	c := newFront(t, o).dial(post("/g", "k"))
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

// TestLoginAtReplayAuth: nor is one to the service that replay_auth asks.
func TestLoginAtReplayAuth(t *testing.T) {
	var peers []string
	auth := serve(t, func(_ http.ResponseWriter, r *http.Request) { peers = append(peers, r.RemoteAddr) })
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/g", func(r *policy.Rule) {
		r.ReplayAuth.URL, r.ReplayScopeHeaders = policy.URL(auth), nil
	})))
	for _, login := range []string{"Basic x", "NTLM x", "NTLM x", "Basic x"} {
		f.send(post("/g", "k", "Authorization: "+login))
	}
	if len(peers) != 3 || peers[0] == peers[1] || peers[1] == peers[2] {
		t.Errorf("asked from %v, want 3 connections", peers)
	}
}

// TestUploadsThatAreNotRead: uploads that the upstream doesn't take leave the other requests of their
// HTTP/2 connection alone.
func TestUploadsThatAreNotRead(t *testing.T) {
	uploads, end := make(chan struct{}, 10), make(chan struct{})
	o := options(serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/upload" {
			uploads <- struct{}{}
			<-end
		}
	}), ruleFor("/pay"))
	o.Server.BodyTimeout = 5 * time.Second
	f := newFront(t, o)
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
		running.Go(func() { _, _ = send("/upload", endless{&sent}) })
		<-uploads
	}
	for last := int64(-1); last != sent.Load(); time.Sleep(100 * time.Millisecond) { // all that there is room for
		last = sent.Load()
	}
	if status, err := send("/pay", strings.NewReader("x")); status != 200 {
		t.Errorf("status %d, %v", status, err)
	}
	cancel()
	close(end)
	running.Wait()
}

type endless struct{ sent *atomic.Int64 }

func (e endless) Read(p []byte) (int, error) {
	e.sent.Add(int64(len(p)))
	return len(p), nil
}

// TestResponsesBeforeTheUpload: a client that has not sent everything gets its response at once.
func TestResponsesBeforeTheUpload(t *testing.T) {
	for _, body := range []string{"", "too large"} {
		f := newFront(t, options(serveBytes(t, fmt.Sprintf("HTTP/1.1 413 X\r\nContent-Length: %d\r\n\r\n%s", len(body), body)), ruleFor("/g")))
		for _, length := range []string{"Content-Length: 100000", "Transfer-Encoding: chunked"} {
			if res, got := f.send("POST /free HTTP/1.1\r\nHost: x\r\n" + length + "\r\n\r\n1\r\n"); res.StatusCode != 413 || got != body {
				t.Errorf("%s: %d %q", length, res.StatusCode, got)
			}
		}
	}
}

// TestAMethodIsInNoLog: a client can choose any; newFront looks for it.
func TestAMethodIsInNoLog(t *testing.T) {
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })))
	if res, _ := f.send("SEKRIT / HTTP/1.1\r\nHost: x\r\n\r\n"); res.StatusCode != 502 || f.logs.Len() == 0 {
		t.Errorf("status %d, %d lines", res.StatusCode, f.logs.Len())
	}
}

// TestForwardKey: the upstream sees the key if the rule says so, also while the store fails.
func TestForwardKey(t *testing.T) {
	got := make(chan string, 1)
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) { got <- r.Header.Get("Idempotency-Key") })
	for forward, want := range map[bool]string{true: "k", false: ""} {
		f := newFront(t, options(url, ruleFor("/pay", func(r *policy.Rule) {
			r.ForwardKey, r.OnStoreFailure = forward, policy.StorePassThrough
		})))
		f.send(post("/pay", "k"))
		if key := <-got; key != want {
			t.Errorf("forward_key %v: it sees %q", forward, key)
		}
		f.options.Store.Close()
		f.send(post("/pay", "k"))
		if key := <-got; key != want {
			t.Errorf("forward_key %v, without a store: it sees %q", forward, key)
		}
	}
}
