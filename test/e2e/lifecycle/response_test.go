package lifecycle

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

const statusOnlyRoute = `  - {name: payments, path: /pay, record_response: status}`

// wantBareReplay checks that res is a replay that reveals nothing but the status.
func wantBareReplay(t *testing.T, res *harness.Response, status int) {
	t.Helper()
	if res.Status != status || res.Get(harness.ReplayHeader) != "true" || len(res.Body)+len(res.Trailers) > 0 {
		t.Errorf("want an empty replay with status %d, got\n%s", status, res)
	}
	for _, f := range res.Fields {
		if f.Name != "Date" && f.Name != "Content-Length" && f.Name != harness.ReplayHeader && f.Name != "Connection" {
			t.Errorf("the replay has the header %s", f.Name)
		}
	}
}

// respondWith returns a handler that sends body, with a trailer if it is chunked.
func respondWith(contentType, body string, chunked bool) harness.Handler {
	return func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", contentType)
		w.Header().Set("Set-Cookie", "session=confidential")
		if chunked {
			w.Header().Set("Trailer", "X-Sum")
			defer w.Header().Set("X-Sum", "confidential")
		} else {
			w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		}
		w.WriteHeader(http.StatusAccepted)
		io.WriteString(w, body)
	}
}

func TestOnlyTheStatusIsRecorded(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "store")
	up, p := harness.StartWithUpstream(t, harness.FileStoreAt(file), harness.Created, statusOnlyRoute)
	large := "confidential" + string(harness.RandomBody(1, 3*harness.MiB)) // compression would hide the word
	for i, tc := range []struct {
		contentType, body string
		chunked           bool
	}{
		{"text/plain", "confidential", false},
		{"text/plain", "confidential", true},
		{"text/plain", large, false},
		{"text/plain", large, true},
		{"text/event-stream", "data: confidential\n\n", true},
	} {
		up.SetHandler(respondWith(tc.contentType, tc.body, tc.chunked))
		req := harness.Request{Key: harness.NewKey()}
		first := p.Send(t, req).WantFresh(t, 202)
		if string(first.Body) != tc.body || first.Get("Set-Cookie") == "" || (len(first.Trailers) > 0) != tc.chunked {
			t.Errorf("case %d: the first response is incomplete: %d bytes, header %v, trailer %v", i, len(first.Body), first.Fields, first.Trailers)
		}
		wantBareReplay(t, p.Send(t, req), 202)
		up.WantExecutions(t, i+1)
	}
	p.Stop()
	if stored, err := os.ReadFile(file); err != nil || strings.Contains(string(stored), "confidential") {
		t.Errorf("the store contains part of a response, or cannot be read: %v", err)
	}
}

func TestEarlierRecordsAreReplayedAsStatusOnly(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	conf := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
	p := harness.Start(t, conf)
	stored, tooLarge := harness.Request{Key: harness.NewKey()}, harness.Request{Key: harness.NewKey()}
	p.SendAndReplay(t, stored, 201)
	up.SetHandler(harness.Text(200, strings.Repeat("x", 2*harness.MiB)))
	p.Send(t, tooLarge).WantFresh(t, 200)
	p.Send(t, tooLarge).WantRejected(t, 409, "response_not_stored")

	conf.Routes = statusOnlyRoute
	p.Reconfigure(t, conf)
	p.Reload()
	harness.Eventually(t, "the reload", func() bool { return len(p.Send(t, stored).Body) == 0 })
	wantBareReplay(t, p.Send(t, stored), 201)
	wantBareReplay(t, p.Send(t, tooLarge), 200)
	up.WantExecutions(t, 2)
}

func TestStatusOnlyStreamOutlivesItsClient(t *testing.T) {
	t.Parallel()
	gate := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.TwoEvents("text/event-stream", gate), statusOnlyRoute)
	req := harness.Request{Key: harness.NewKey()}
	conn := p.Open(t, req)
	if _, err := conn.Reader.ReadHead(req); err != nil {
		t.Fatal(err)
	}
	conn.Close()
	p.AwaitMetricAtLeast(t, `store_duration_seconds_count{op="renew"}`, 1) // the disconnect marks the claim
	retry := p.StartWaiters(t, 1, req)[0]
	gate.Open()
	wantBareReplay(t, retry.Wait(t), 200)
	up.WantExecutions(t, 1)
}

func TestStatusOnlyKeepsRedirectChains(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), redirectToV2(307), statusOnlyRoute)
	key := harness.NewKey()
	for range 2 {
		location := p.Send(t, harness.Request{Key: key}).Get("Location")
		if res := p.Send(t, harness.Request{Key: key, Target: location}); res.Status != 201 {
			t.Fatalf("after a redirect to %q, got\n%s", location, res)
		}
	}
	up.WantExecutions(t, 2)
}

// redirectToV2 returns a handler that executes /pay?v=2 and redirects all other targets to it.
func redirectToV2(status int) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if r.Target == "/pay?v=2" {
			harness.Created(w, r)
			return
		}
		w.Header().Set("Location", "/pay?v=2")
		w.WriteHeader(status)
	}
}

func TestInFlightStatus(t *testing.T) {
	t.Parallel()
	gate := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(gate, harness.Created), `
  - {name: reject, path: /reject, in_flight_status: 429}
  - {name: wait, path: /wait, in_flight_status: 503, in_flight: wait, in_flight_wait: 10ms}`)
	var running []harness.Pending
	for target, status := range map[string]int{"/reject": 429, "/wait": 503} {
		req := harness.Request{Target: target, Key: harness.NewKey()}
		running = append(running, p.SendAsync(req))
		gate.AwaitArrival(t)
		res := p.Send(t, req)
		if res.WantRejected(t, status, "in_progress"); res.Get("Retry-After") == "" {
			t.Errorf("%s: the rejection has no Retry-After", target)
		}
	}
	gate.Open()
	for _, first := range running {
		first.Wait(t).WantFresh(t, 201)
	}
	up.WantExecutions(t, 2)
}

// successOnlyRoute returns a route on which only a 2xx keeps a key.
func successOnlyRoute(more string) string {
	return `  - {name: payments, path: /pay, release_statuses: [3xx, 4xx, 5xx], on_unknown_outcome: release, ` + more + `}`
}

func TestOnlySuccessKeepsTheKey(t *testing.T) {
	t.Parallel()
	const ok, chunked = "HTTP/1.1 200 OK\r\n", "Transfer-Encoding: chunked\r\n\r\n4\r\ndata\r\n"
	failures := map[string]string{
		"no response":         "",
		"truncated head":      ok,
		"truncated body":      ok + "Content-Length: 9\r\n\r\nx",
		"truncated chunks":    ok + chunked,
		"truncated stream":    ok + "Content-Type: text/event-stream\r\n" + chunked,
		"truncated 2MB body":  ok + "Content-Length: 2000000\r\n\r\nx",
		"truncated 500":       "HTTP/1.1 500 X\r\nContent-Length: 9\r\n\r\nx",
		"switching protocols": "HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
	}
	for _, status := range []int{301, 302, 303, 304, 307, 308, 400, 401, 409, 500, 502, 503, 504, 999} {
		failures[strconv.Itoa(status)] = fmt.Sprintf("HTTP/1.1 %d X\r\nLocation: /login\r\nConnection: close\r\nContent-Length: 0\r\n\r\n", status)
	}
	for _, recording := range []string{"record_response: status", "max_response_body: 4MiB"} {
		up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawCreated, successOnlyRoute(recording))
		for name, response := range failures {
			t.Run(recording+"/"+name, func(t *testing.T) {
				req := harness.Request{Key: harness.NewKey(), Body: "x"}
				up.SetHandler(harness.RawResponse(response))
				// fails if the response is truncated after its delivery began
				harness.RoundTrip(p.Addr, req)
				up.SetHandler(harness.RawCreated)
				// the client may see a truncation before the key is released
				p.SendUntilFinal(t, req).WantFresh(t, 201)
				if res := p.Send(t, req); res.Status != 201 || res.Get(harness.ReplayHeader) != "true" {
					t.Errorf("want a replay, got\n%s", res)
				}
				up.WantKeyExecutions(t, req.Key, 2)
			})
		}
	}
}

func TestOnlySuccessKeepsTheKeyAcrossRedirects(t *testing.T) {
	t.Parallel()
	for _, status := range []int{307, 308} {
		up, p := harness.StartWithUpstream(t, harness.MemoryStore(), redirectToV2(status), successOnlyRoute("fingerprint: {enabled: false}"))
		req := harness.Request{Key: harness.NewKey()}
		p.Send(t, req).WantFresh(t, status)
		p.Send(t, req).WantFresh(t, status)
		success := p.SendAndReplay(t, harness.Request{Key: req.Key, Target: "/pay?v=2"}, 201)
		p.Send(t, req).WantReplayOf(t, success)
		up.WantExecutions(t, 3)
	}
}

func TestOnlySuccessKeepsTheKeyAfterTimeout(t *testing.T) {
	t.Parallel()
	for name, response := range map[string]string{
		"no response": "",
		"stream":      "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			gate := harness.NewGate(t)
			up, p := harness.StartWithRawUpstream(t, harness.MemoryStore(), harness.RawStall(gate, response), successOnlyRoute("record_response: status, response_timeout: 3s"))
			req := harness.Request{Key: harness.NewKey()}
			conn := p.Open(t, req)
			gate.AwaitArrival(t)
			conn.Close()
			p.AwaitLog(t, `"unknown":"timeout"`)
			up.SetHandler(harness.RawCreated)
			p.SendUntilFinal(t, req).WantFresh(t, 201)
			up.WantKeyExecutions(t, req.Key, 2)
		})
	}
}

func TestOnlySuccessKeepsTheKeyAfterCrash(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithRawUpstream(t, harness.FileStore(), harness.RawCreated, successOnlyRoute("record_response: status, lease: "+harness.ShortLease.String()))
	done, interrupted := harness.Request{Key: harness.NewKey()}, harness.Request{Key: harness.NewKey()}
	p.Send(t, done).WantFresh(t, 201)
	harness.StartInFlight(t, p, up, interrupted)
	p.Kill()
	up.SetHandler(harness.RawCreated)
	p.Relaunch()
	p.SendUntilFinal(t, interrupted).WantFresh(t, 201)
	wantBareReplay(t, p.Send(t, done), 201)
	up.WantKeyExecutions(t, done.Key, 1)
	up.WantKeyExecutions(t, interrupted.Key, 2)
}

const (
	releaseIf  = `release_if: [{json: /result, equals: retry_later}, {json: /ok, equals: false}, {header: x-sum, equals: confidential}]`
	retryLater = `{"result":"retry_later"}`
)

func TestReleaseIf(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: payments, path: /pay, max_response_body: 4MiB, `+releaseIf+`}
  - {name: direct, path: /direct, mode: "off"}`)
	for name, tc := range map[string]struct {
		handler  harness.Handler
		releases bool
	}{
		"string":  {harness.Text(200, retryLater), true},
		"boolean": {harness.Text(200, `{"ok":false}`), true},
		"503":     {harness.Text(503, retryLater), true},
		"trailer": {respondWith("text/plain", "no", true), true},
		"chunked gzip": {func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
			w.Header().Set("Content-Encoding", "gzip")
			http.NewResponseController(w).Flush()
			z := gzip.NewWriter(w)
			io.WriteString(z, retryLater)
			z.Close()
		}, true},
		"success":        {harness.Text(200, `{"result":"paid","ok":true}`), false},
		"duplicate name": {harness.Text(200, `{"result":"paid","result":"retry_later"}`), false},
		"not buffered":   {harness.Text(200, retryLater+strings.Repeat(" ", harness.MiB)), false},
		"stream":         {respondWith("text/event-stream", "data: "+retryLater+"\n\n", true), false},
	} {
		t.Run(name, func(t *testing.T) {
			up.SetHandler(tc.handler)
			req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("order")}
			first, direct := p.Send(t, req), p.Send(t, harness.Request{Target: "/direct"})
			if first.Status != direct.Status || !bytes.Equal(first.Body, direct.Body) || len(first.Trailers) != len(direct.Trailers) {
				t.Errorf("got\n%s\nwant the upstream's response\n%s", first, direct)
			}
			up.SetHandler(harness.Created)
			if tc.releases {
				p.SendAndReplay(t, req, 201)
				up.WantBodyExecutions(t, req.Body, 2)
			} else {
				p.Send(t, req).WantReplayOf(t, first)
				up.WantBodyExecutions(t, req.Body, 1)
			}
		})
	}
	if _, out, _ := harness.Run(t, "explain", "-c", p.ConfigFile, "POST", "/pay"); !strings.Contains(out, "release_if[0].equals") {
		t.Errorf("explain does not show the conditions:\n%s", out)
	}
}

func TestReleaseIfIsObserved(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Text(200, retryLater), `  - {name: payments, path: /pay, mode: observe, `+releaseIf+`}`)
	req := harness.Request{Key: harness.NewKey()}
	p.Send(t, req)
	p.AwaitObserved(t, "released", 1)
	up.SetHandler(harness.Created)
	p.Send(t, req)
	p.AwaitObserved(t, "executed", 1)
}
