package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/store/driver"
)

// panicsOnce makes a store panic once with what a client sent: before it claims ("claim") or
// records ("record"), or after it has ("claimed", "recorded").
func panicsOnce(s driver.Store, at string) driver.Store {
	var done atomic.Bool
	check := func(now string) {
		if at != "" && now == at && !done.Swap(true) {
			panic("it broke on SEKRIT")
		}
	}
	return &faultyStore{s, func(_ driver.ID, next driver.Entry, swap func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
		verb := map[driver.State]string{driver.Claimed: "claim", driver.Recorded: "record"}[next.State]
		check(verb)
		defer check(verb + "ed")
		return swap()
	}}
}

// A panickingTransport panics with a runtime error when it is to send.
type panickingTransport struct{}

func (panickingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	none := make([]string, 0)
	return nil, fmt.Errorf("no %s", none[len(r.Method)])
}

// TestPanics: a fault of this program, wherever it shows, is logged once with its stack and
// without what it is about, and gets a response; the key follows the rules for unknown outcomes.
func TestPanics(t *testing.T) {
	const outOfRange = "runtime error: index out of range [4] with length 0"
	for name, tc := range map[string]struct {
		at      string // of the store; "" for the way to the upstream
		path    string
		value   string // what the log says of it
		retry   string // what the next request with the key gets
		served  int64  // how often the upstream was reached in the end
		unknown int    // outcomes that are counted and logged
	}{
		"before the claim":                {"claim", "/pay", "string", "ok", 1, 0},
		"after the claim":                 {"claimed", "/pay", "string", "outcome_unknown", 0, 0},
		"on the way to the upstream":      {"", "/pay", outOfRange, "outcome_unknown", 0, 1},
		"before the response is recorded": {"record", "/pay", "string", "outcome_unknown", 1, 1},
		"when the response is recorded":   {"recorded", "/pay", "string", "ok", 1, 1},
		"of a request without a rule":     {"", "/other", outOfRange, "ok", 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var served atomic.Int64
			o := options(serve(t, func(w http.ResponseWriter, _ *http.Request) {
				served.Add(1)
				_, _ = io.WriteString(w, "ok")
			}), ruleFor("/pay", func(r *policy.Rule) { r.Lease = 300 * time.Millisecond }))
			o.Limits = limits.Config{MaxConcurrent: 1, MaxBufferedBytes: setting.MiB} // a retry finds room
			o.Store = panicsOnce(o.Store, tc.at)
			f := newFront(t, o)
			guarded, unguarded := f.forwarder.upstream.Guarded, f.unmatched.proxy.Transport
			if tc.at == "" {
				f.forwarder.upstream.Guarded, f.unmatched.proxy.Transport = panickingTransport{}, panickingTransport{}
			}
			res, body := f.send(post(tc.path, "SEKRIT"))
			if res.StatusCode != 502 || !strings.Contains(body, `"code":"upstream_failed"`) || strings.Contains(body, "SEKRIT") {
				t.Errorf("status %d, body %s", res.StatusCode, body)
			}
			f.active.requests.Wait(t.Context())
			f.forwarder.upstream.Guarded, f.unmatched.proxy.Transport = guarded, unguarded
			panics := f.logs.FilterMessageSnippet("panic").All()
			if len(panics) != 1 || panics[0].Level != zap.ErrorLevel || panics[0].ContextMap()["panic"] != tc.value || !strings.Contains(panics[0].Stack, "guard_test.go") {
				t.Errorf("logged as %v", panics)
			}
			if tc.path == "/pay" {
				lines := f.logs.FilterMessage("request").All()
				if len(lines) != 1 || lines[0].ContextMap()["outcome"] != "failed" || lines[0].ContextMap()["status"] != int64(502) || (lines[0].ContextMap()["unknown"] != nil) != (tc.unknown > 0) {
					t.Errorf("the request is logged as %v", lines)
				}
			}
			if n := strings.Count(f.counted("unknown_outcomes_total"), "} 1"); n != tc.unknown {
				t.Errorf("%d unknown outcomes, want %d", n, tc.unknown)
			}
			// In progress until the lease has ended, where nobody has the claim any more.
			for body = "in_progress"; strings.Contains(body, "in_progress"); time.Sleep(20 * time.Millisecond) {
				_, body = f.send(post(tc.path, "SEKRIT"))
			}
			if !strings.Contains(body, tc.retry) || served.Load() != tc.served {
				t.Errorf("a retry gets %s, and the upstream was reached %d times", body, served.Load())
			}
		})
	}
}

// A breakingTransport begins a response, and panics in its middle.
type breakingTransport struct{}

func (breakingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	body := io.MultiReader(strings.NewReader("begun"), struct{ io.Reader }{}) // the second has no Read
	return &http.Response{Request: r, StatusCode: 200, Header: http.Header{"Content-Type": {"text/event-stream"}}, ContentLength: -1, Body: io.NopCloser(body)}, nil
}

// TestPanicsInAResponse: the client sees that it is cut, and gets no second one.
func TestPanicsInAResponse(t *testing.T) {
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay")))
	f.forwarder.upstream.Guarded, f.unmatched.proxy.Transport = breakingTransport{}, breakingTransport{}
	for _, path := range []string{"/pay", "/other"} {
		c := f.dial(post(path, "k", "Connection: close"))
		defer c.Close()
		if got, _ := io.ReadAll(c); !strings.HasSuffix(string(got), "\r\n\r\n5\r\nbegun\r\n") {
			t.Errorf("%s gets %q", path, got)
		}
	}
}

// TestAClientThatLeavesGetsNoSuccess: net/http makes a 200 of a response that never began, and a
// client that has closed only its own direction would take it for the upstream's.
func TestAClientThatLeavesGetsNoSuccess(t *testing.T) {
	reached, proceed := make(chan struct{}), make(chan struct{})
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) {
		reached <- struct{}{}
		<-proceed
	}), ruleFor("/pay", func(r *policy.Rule) { r.InFlight = policy.InFlightWait })))
	first := f.dial(post("/pay", "k"))
	defer first.Close()
	<-reached
	second := f.dial(post("/pay", "k"))
	defer second.Close()
	for f.counted("waiting") == "" {
		time.Sleep(time.Millisecond)
	}
	_ = second.CloseWrite()
	if got, _ := io.ReadAll(second); len(got) > 0 {
		t.Errorf("it gets %q", got)
	}
	close(proceed)
}

// TestAClientThatHasLeft before the claim: its request is not executed, and its key is free.
func TestAClientThatHasLeft(t *testing.T) {
	var served atomic.Int64
	ended := make(chan struct{})
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) { served.Add(1) }), ruleFor("/pay")))
	f.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(ended)
		<-r.Context().Done()
		f.ServeHTTP(w, r)
	})
	f.dial("POST /pay HTTP/1.1\r\nHost: x\r\nIdempotency-Key: k\r\nContent-Length: 0\r\n\r\n").Close()
	<-ended
	if got := f.counted("requests_total"); served.Load() != 0 || got != `requests_total{outcome="failed",route="/pay"} 1` {
		t.Errorf("%d were sent on, counted %s", served.Load(), got)
	}
}

// TestAResponseThatFindsNoRoom while others hold all memory is whole all the same, and not kept.
func TestAResponseThatFindsNoRoom(t *testing.T) {
	large := strings.Repeat("x", 200<<10)
	o := options(serve(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, large) }), ruleFor("/x"))
	o.Limits.MaxBufferedBytes, o.Upstream.ResponseTimeout = 1<<20, 3*time.Second
	f := newFront(t, o)
	others := f.limits.Reserve()
	others.Grow(1<<20 - 32<<10)
	if res, body := f.send(post("/x", "k")); body != large {
		t.Errorf("status %d with %d bytes", res.StatusCode, len(body))
	}
	if res, _ := f.send(post("/x", "k")); res.StatusCode != http.StatusConflict {
		t.Errorf("the retry gets %d", res.StatusCode)
	}
}

// largeTransport responds with 200 KiB.
type largeTransport struct{}

func (largeTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	const size = 200 << 10
	body := io.NopCloser(strings.NewReader(strings.Repeat("x", size)))
	return &http.Response{StatusCode: 200, Header: http.Header{}, ContentLength: size, Body: body, Request: r}, nil
}

// The wait for memory must not grow with response_timeout, which defaults to minutes.
func TestMemoryWaitIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := options("http://127.0.0.1:1", ruleFor("/x"))
		defer o.Store.Close()
		o.Limits.MaxBufferedBytes, o.Log = 1<<20, zap.NewNop()
		p, err := New(o)
		if err != nil {
			t.Fatal(err)
		}
		defer p.forwarder.upstream.Close()
		p.forwarder.upstream.Guarded = largeTransport{}
		others := p.limits.Reserve()
		others.Grow(1<<20 - 32<<10)
		w, r, began := httptest.NewRecorder(), httptest.NewRequest("POST", "/x", nil), time.Now()
		r.Header.Set("Idempotency-Key", "k")
		p.ServeHTTP(w, r)
		if took := time.Since(began); w.Body.Len() != 200<<10 || took != 30*time.Second {
			t.Errorf("got %d bytes after %v, want the whole body after 30s", w.Body.Len(), took)
		}
	})
}

// TestARefusalKeepsTheConnection: no deadline is left on a request whose body has been read.
// net/http would take its end for that of the client, and cancel what comes next.
func TestARefusalKeepsTheConnection(t *testing.T) {
	f := newFront(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay")))
	f.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.ServeHTTP(w, r)
		select {
		case <-r.Context().Done():
			t.Error("the request is cancelled, and its client is still there")
		case <-time.After(2 * unreadGrace):
		}
	})
	f.send(post("/pay", "k"))
	if res, _ := f.send(post("/pay?other", "k")); res.StatusCode != 422 {
		t.Errorf("status %d", res.StatusCode)
	}
}

// TestWhoWaitsInAPause leaves its place to others, also if nothing tells its client from them, and is not
// sent on when the client has left.
func TestWhoWaitsInAPause(t *testing.T) {
	var served atomic.Int64
	o := options(serve(t, func(http.ResponseWriter, *http.Request) { served.Add(1) }), ruleFor("/pay", func(r *policy.Rule) {
		r.MissingHeader, r.KeyFrom, r.Fingerprint.Cookies = policy.MissingDerive, []policy.KeySource{{Fingerprint: time.Second}}, []string{"session"}
	}))
	o.Limits.MaxConcurrent = 1
	f := newFront(t, o)
	end, err := f.Pause(t.Context(), time.Minute, "")
	if err != nil {
		t.Fatal(err)
	}
	leaving := f.dial(post("/free", "k"))
	for f.active.requests.Load() == 0 {
		time.Sleep(time.Millisecond)
	}
	leaving.Close()
	f.active.requests.Wait(t.Context())

	waiting := f.dial("POST /pay HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n")
	defer waiting.Close()
	responses := bufio.NewReader(waiting)
	if res, err := http.ReadResponse(responses, nil); err != nil || res.StatusCode != 100 { // now it has its place
		t.Fatalf("%v, %v", res, err)
	}
	_, _ = io.WriteString(waiting, "x")
	for status := 503; status == 503; { // it may not wait yet
		res, _ := f.send("POST /pay HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nmalformed\r\n")
		status = res.StatusCode
	}
	end()
	if res, err := http.ReadResponse(responses, nil); err != nil || res.StatusCode != 200 || served.Load() != 1 {
		t.Errorf("%v, %v; %d were sent on", res, err, served.Load())
	}
}

// A key where no rule guards: counted each time, and logged once a minute.
func TestKeysThatMatchNoRule(t *testing.T) {
	url := serve(t, func(http.ResponseWriter, *http.Request) {})
	f := newFront(t, options(url, ruleFor("/pay", withMethods("POST")), ruleFor("/off", withMode(policy.ModeOff))))
	for _, request := range []string{
		post("/pays", "SEKRIT"), strings.Replace(post("/pay", "SEKRIT"), "POST", "PUT", 1), // these two
		post("/pay", "SEKRIT"), post("/off", "SEKRIT"), strings.Replace(post("/pays", ""), "POST", "GET", 1), "POST /pays HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n",
	} {
		if res, _ := f.send(request); res.StatusCode != 200 {
			t.Errorf("%q: %s", request, res.Status)
		}
	}
	if got := f.counted("unmatched_keys"); got != "unmatched_keys_total 2" {
		t.Error(got)
	}
	if n := f.logs.FilterMessageSnippet("match no route").Len(); n != 1 {
		t.Errorf("%d lines in the log, want 1", n)
	}
}
