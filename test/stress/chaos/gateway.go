package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"slices"
	"sync"
	"syscall"
	"time"
)

// stageNoBackend is the stage of a request that the gateway could not forward because the upstream
// was down.
const stageNoBackend = "gateway-returned-502-before-executing"

// A gateway is a reverse proxy in front of the upstream, like nginx. It always accepts connections,
// and responds with 502 if the upstream is down or drops the connection. It never resends a request
// that has a body.
type gateway struct {
	addr      string
	server    *http.Server
	transport *http.Transport
	proxy     *httputil.ReverseProxy

	mu      sync.Mutex
	refused []execution // requests with stageNoBackend
}

func startGateway(upstream string) (*gateway, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	g := &gateway{addr: listener.Addr().String(), transport: &http.Transport{MaxIdleConnsPerHost: 1024, DisableCompression: true}}
	g.proxy = &httputil.ReverseProxy{
		Rewrite:       func(pr *httputil.ProxyRequest) { pr.Out.URL.Scheme, pr.Out.URL.Host = "http", upstream },
		Transport:     g.transport,
		FlushInterval: -1, // pass on the first part of a response that is cut off
		ErrorHandler:  g.handleError,
		ErrorLog:      log.New(io.Discard, "", 0),
	}
	g.server = &http.Server{Handler: g, ReadHeaderTimeout: time.Minute}
	go func() { _ = g.server.Serve(listener) }() // ends when the gateway is closed
	return g, nil
}

func (g *gateway) close() {
	_ = g.server.Close()
	g.transport.CloseIdleConnections()
}

// ServeHTTP forwards a complete request, even if its sender has disconnected.
func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	// The context must be cancelable, or ReverseProxy would cancel the request itself after a
	// disconnect.
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	defer cancel()
	r = r.WithContext(ctx)
	r.Body = io.NopCloser(bytes.NewReader(body))
	g.proxy.ServeHTTP(w, r)
}

func (g *gateway) handleError(w http.ResponseWriter, r *http.Request, err error) {
	if r.Method == http.MethodPost && errors.Is(err, syscall.ECONNREFUSED) { // probes and lookups are not attempts
		g.mu.Lock()
		g.refused = append(g.refused, newExecution(r, stageNoBackend))
		g.mu.Unlock()
	}
	http.Error(w, "bad gateway", http.StatusBadGateway)
}

// log returns the requests that got a 502 without reaching the upstream.
func (g *gateway) log() []execution {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.refused)
}
