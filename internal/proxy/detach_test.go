package proxy

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/test/support/testenv"
)

// A strictWriter fails the test if it is used after its handler has returned.
type strictWriter struct {
	http.ResponseWriter
	t        *testing.T
	returned atomic.Bool
}

func (w *strictWriter) Unwrap() http.ResponseWriter {
	if w.returned.Load() {
		w.t.Error("the ResponseWriter was used after the handler had returned")
	}
	return w.ResponseWriter
}

func (w *strictWriter) Header() http.Header         { return w.Unwrap().Header() }
func (w *strictWriter) WriteHeader(status int)      { w.Unwrap().WriteHeader(status) }
func (w *strictWriter) Write(b []byte) (int, error) { return w.Unwrap().Write(b) }

// A strictBody is like strictWriter, for the request body.
type strictBody struct {
	io.ReadCloser
	w *strictWriter
}

func (b strictBody) Read(p []byte) (int, error) {
	b.w.Unwrap()
	return b.ReadCloser.Read(p)
}

// In each case, the upstream calls leave to make the client cancel its request. The call returns
// once the proxy's handler has returned.
func TestDetachedExecution(t *testing.T) {
	large := strings.Repeat("x", 3<<20)
	small := func(w http.ResponseWriter, leave func()) {
		leave()
		_, _ = io.WriteString(w, "paid")
	}
	inParts := func(contentType, first, second string) func(http.ResponseWriter, func()) {
		return func(w http.ResponseWriter, leave func()) {
			w.Header().Set("Content-Type", contentType)
			_, _ = io.WriteString(w, first)
			_ = http.NewResponseController(w).Flush()
			leave()
			_, _ = io.WriteString(w, second)
			w.Header().Set(http.TrailerPrefix+"X-Sum", "2")
		}
	}
	for name, tc := range map[string]struct {
		respond  func(w http.ResponseWriter, leave func())
		begun    bool   // the client leaves after it has received the header
		panicsAt string // argument to panicsOnce
		retry    string // expected substring of the response to a retry
	}{
		"buffered":     {respond: small, retry: "paid"},
		"event stream": {respond: inParts("text/event-stream", "data: 1\n\n", "data: 2\n\n"), begun: true, retry: "data: 1\n\ndata: 2\n\n"},
		"large":        {respond: inParts("text/plain", large[:2<<20], "end"), begun: true, retry: large[:2<<20] + "end"},
		"too large":    {respond: inParts("text/plain", large[:2<<20], large), begun: true, retry: "response_not_stored"},
		"late stream": {retry: "data: 1\n\ndata: 2\n\n", respond: func(w http.ResponseWriter, leave func()) {
			leave()
			inParts("text/event-stream", "data: 1\n\n", "data: 2\n\n")(w, func() {})
		}},
		"interim responses": {retry: "paid", respond: func(w http.ResponseWriter, leave func()) {
			w.Header().Set("Link", "</a>")
			w.WriteHeader(http.StatusEarlyHints)
			leave()
			w.WriteHeader(http.StatusEarlyHints)
			_, _ = io.WriteString(w, "paid")
		}},
		"upstream failure": {retry: "outcome_unknown", respond: func(_ http.ResponseWriter, leave func()) {
			leave()
			panic(http.ErrAbortHandler)
		}},
		"panic before the record": {respond: small, panicsAt: "record", retry: "outcome_unknown"},
		"panic after the record":  {respond: small, panicsAt: "recorded", retry: "paid"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var served atomic.Int64
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			begun, returned := make(chan struct{}), make(chan struct{})
			var headerAtReturn http.Header
			o := options(serve(t, func(w http.ResponseWriter, _ *http.Request) {
				served.Add(1)
				tc.respond(w, func() {
					if tc.begun {
						<-begun
					}
					cancel()
					select {
					case <-returned:
					case <-time.After(testenv.Timeout):
						t.Error("the handler did not return when its client left")
					}
				})
			}), ruleFor("/pay", func(r *policy.Rule) { r.MaxResponseBody = 4 << 20 }))
			o.Store = panicsOnce(o.Store, tc.panicsAt)
			f := newTestProxy(t, o)
			f.server.Config.Handler = http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
				if r.ProtoMajor == 2 {
					w := &strictWriter{ResponseWriter: rw, t: t}
					defer func() {
						w.returned.Store(true)
						headerAtReturn = w.ResponseWriter.Header()
						clear(headerAtReturn)
						close(returned)
					}()
					rw, r.Body = w, strictBody{r.Body, w}
				}
				f.ServeHTTP(rw, r)
			})

			// The small window blocks the write of a large response until the client leaves.
			transport := &http.Transport{Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}}
			transport.Protocols.SetUnencryptedHTTP2(true)
			defer transport.CloseIdleConnections()
			r, _ := http.NewRequestWithContext(ctx, "POST", f.server.URL+"/pay", strings.NewReader("k"))
			r.Header.Set("Idempotency-Key", "k")
			res, err := transport.RoundTrip(r)
			if close(begun); err == nil {
				defer res.Body.Close()
			}

			testenv.Eventually(t, "the request has ended", func() bool { return f.active.requests.Load() == 0 })
			if lines := f.logs.FilterMessage("request").All(); len(lines) != 1 || lines[0].ContextMap()["client_gone"] != true {
				t.Errorf("got access log %v, want one request whose client is gone", lines)
			}
			if n := f.logs.FilterMessageSnippet("panic").Len(); (n == 1) != (tc.panicsAt != "") {
				t.Errorf("%d panics were logged", n)
			}
			if held := f.metrics("in_flight", "buffered_bytes", "client_memory_bytes"); held != "" {
				t.Errorf("the request still holds %s", held)
			}
			if _, body := f.send(post("/pay", "k")); !strings.Contains(body, tc.retry) || served.Load() != 1 {
				t.Errorf("retry: got %.200q after %d executions, want %.200q after 1", body, served.Load(), tc.retry)
			}
			if <-returned; len(headerAtReturn) > 0 {
				t.Errorf("net/http's header map was modified after the handler had returned: %v", headerAtReturn)
			}
		})
	}
}

// An execution panics on its own goroutine, where net/http cannot recover.
func TestPanicOverHTTP2(t *testing.T) {
	f := newTestProxy(t, options(serve(t, func(http.ResponseWriter, *http.Request) {}), ruleFor("/pay")))
	f.forwarder.Upstream.Guarded = panickingTransport{}
	if first, retry := f.postOverHTTP2("/pay", "k", "x"), f.postOverHTTP2("/pay", "k", "x"); first != 502 || retry != 409 {
		t.Errorf("got status %d and then %d, want 502 and 409", first, retry)
	}
	if panics := f.logs.FilterMessageSnippet("panic").All(); len(panics) != 1 || !strings.Contains(panics[0].Stack, "guard_test.go") {
		t.Errorf("got log %v, want one panic with its stack trace", panics)
	}
}
