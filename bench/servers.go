package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// serve serves HTTP on addr until the process is stopped.
func serve(addr string, handler http.Handler) error {
	server := &http.Server{Addr: addr, Handler: handler, ReadHeaderTimeout: 10 * time.Second}
	return server.ListenAndServe()
}

// hangQuery is the query string of a payment that the upstream executes but never responds to.
const hangQuery = "hang"

// newUpstream returns a handler for a fake payments API. Each POST creates a payment, and GET
// /executions returns the number of payments created. A POST's query string selects the response.
func newUpstream() http.Handler {
	var executions atomic.Int64
	mux := http.NewServeMux()
	mux.HandleFunc("GET /executions", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, executions.Load())
	})
	mux.HandleFunc("POST /", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == hangQuery {
			// the server notices a disconnect only after the body
			_, _ = io.Copy(io.Discard, r.Body)
			executions.Add(1)
			<-r.Context().Done()
			return
		}
		i := slices.IndexFunc(responses, func(kind *response) bool { return kind.query == r.URL.RawQuery })
		if _, err := io.Copy(io.Discard, r.Body); err != nil || i < 0 {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		body := responses[i].build(w.Header(), executions.Add(1))
		w.WriteHeader(http.StatusCreated)
		fmt.Fprint(w, body)
	})
	return mux
}

// newBareProxy returns the baseline proxy: an httputil.ReverseProxy with a large idle connection
// pool, a buffer pool, and compression disabled.
func newBareProxy(upstream string) http.Handler {
	target := &url.URL{Scheme: "http", Host: upstream}
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.SetXForwarded()
			r.Out.Host = r.In.Host
		},
		Transport: &http.Transport{
			DialContext:         (&net.Dialer{Timeout: 5 * time.Second}).DialContext,
			MaxIdleConnsPerHost: 1024,
			IdleConnTimeout:     90 * time.Second,
			DisableCompression:  true,
		},
		BufferPool: &buffers{},
	}
}

// buffers implements httputil.BufferPool.
type buffers struct{ pool sync.Pool }

func (b *buffers) Get() []byte {
	if buffer, ok := b.pool.Get().(*[32 << 10]byte); ok {
		return buffer[:]
	}
	return make([]byte, 32<<10)
}

func (b *buffers) Put(buffer []byte) { b.pool.Put((*[32 << 10]byte)(buffer)) }
