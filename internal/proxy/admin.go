package proxy

import (
	"fmt"
	"net/http"
)

// adminHandler serves probes and metrics. Nothing on it changes anything.
func (p *Proxy) adminHandler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", p.options.Metrics.Handler())
	mux.HandleFunc("GET /healthz", alive) // while the process lives, whatever the store does
	mux.HandleFunc("GET /livez", alive)
	mux.HandleFunc("GET /startupz", alive)
	mux.HandleFunc("GET /readyz", p.ready)
	return mux
}

func alive(w http.ResponseWriter, _ *http.Request) { writeLine(w, http.StatusOK, "ok") }

// ready responds to readiness probes.
func (p *Proxy) ready(w http.ResponseWriter, r *http.Request) {
	if p.draining.Load() != nil {
		writeLine(w, http.StatusServiceUnavailable, "not ready: "+itDrains)
		return
	}
	err := p.storeError()
	if err != nil && p.requiresStore() {
		writeLine(w, http.StatusServiceUnavailable, "not ready: "+storeTrouble(err))
		return
	}
	line := "ready"
	if err != nil {
		line += ", but " + storeTrouble(err)
	} else if all := p.hindrances(); len(all) > 0 {
		line += ", but " + all[0].Detail
	}
	writeLine(w, http.StatusOK, line)
}

func writeLine(w http.ResponseWriter, status int, line string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	fmt.Fprintln(w, line)
}
