// Package control is the listener for operators: the API of docs/control-api.md, and a page.
package control

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/health"
	"idemproxy/internal/proxy/livefile"
	"idemproxy/internal/store/driver"
)

// A Program is what operators look at and change.
type Program interface {
	// Routes are those in force.
	Routes() []Route
	// Conditions are what is wrong now, the worst first. Ready is what /readyz says.
	Conditions() (ready bool, all []health.Condition)
	// Drain makes it not ready, so that no more requests are led to it. It serves on until it
	// is told to end.
	Drain(by string)
	// Pause keeps new requests from the service for at most this time, and returns when those that
	// run have ended. end ends the pause.
	Pause(ctx context.Context, limit time.Duration, by string) (end func(), err error)
	// Resume ends it when the service responds: on a path, if there is one.
	Resume(path string) error
	// Reload loads the configuration again. Faults are what is wrong with a refused one.
	Reload(by string) (result string, faults []string)
}

// A Route is a rule with its effective settings, for JSON and without secrets.
type Route struct {
	Rule     *policy.Rule
	Settings any
}

// Options are what the listener works with. Version and Replica may be empty.
type Options struct {
	Config
	Requests  net.Addr // where the program takes requests: local commands find it by that; nil: none do
	Program   Program
	Store     driver.Store
	StoreType string
	Metrics   *metrics.Metrics
	Log       *zap.Logger
	LogLevel  zap.AtomicLevel
	Version   string
	Replica   string
}

const (
	maxHeader = 64 << 10 // bytes
	maxBody   = 2 << 20  // the largest is a response to record

	bodyTimeout = 30 * time.Second
)

// A Server serves operators.
type Server struct {
	Options
	listener net.Listener // nil without an address
	server   *http.Server
	mux      *http.ServeMux
	token    *livefile.Value[tokenDigest] // nil: nothing can be changed
	started  time.Time
}

// Start serves on o.Listen, if there is one, and on a socket for local commands, until Close. It
// fails on a token that can't be read or is too short.
func Start(o Options) (*Server, error) {
	s, err := newServer(o)
	if err != nil {
		return nil, err
	}
	errorLog, _ := zap.NewStdLogAt(o.Log, zap.DebugLevel) // fails for no level that exists
	s.server = &http.Server{
		Handler: s, ReadHeaderTimeout: 10 * time.Second, WriteTimeout: 5 * time.Minute, IdleTimeout: 2 * time.Minute,
		MaxHeaderBytes: maxHeader, ErrorLog: errorLog,
	}
	if o.Listen != "" {
		if err := s.listen(); err != nil {
			return nil, err
		}
		go s.serve(s.listener)
	}
	if o.Requests != nil {
		s.serveLocal()
	}
	return s, nil
}

func (s *Server) listen() (err error) {
	if s.listener, err = net.Listen("tcp", s.Listen); err != nil {
		return fmt.Errorf("listen for operators (control.listen): %w", err)
	}
	// The check of the settings can't know where the name localhost leads.
	if addr, ok := s.listener.Addr().(*net.TCPAddr); s.token == nil && ok && !addr.IP.IsLoopback() {
		s.listener.Close()
		return errors.New("listen for operators (control.listen): it leads beyond loopback, which needs control.token_file")
	}
	return nil
}

func (s *Server) serveLocal() {
	local, err := listenLocal(s.Requests)
	if err != nil {
		s.Log.Warn("idemproxy drain and pause will not find this process", zap.Error(err))
	} else if local != nil {
		go s.serve(local)
	}
}

func (s *Server) serve(l net.Listener) {
	if err := s.server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		s.Log.Error("the control listener failed", zap.Error(err))
	}
}

// Addr is where operators reach it; nil without control.listen.
func (s *Server) Addr() net.Addr {
	if s.listener == nil {
		return nil
	}
	return s.listener.Addr()
}

// Close ends it at once.
func (s *Server) Close() error { return s.server.Close() }

func newServer(o Options) (*Server, error) {
	s := &Server{Options: o, mux: http.NewServeMux(), started: time.Now()}
	if o.TokenFile != "" {
		var err error
		report := livefile.LogAndCount(o.Log, o.Metrics.FileReloadFailed)
		if s.token, err = livefile.New(report, func() (tokenDigest, error) { return readDigest(o.TokenFile) }, o.TokenFile); err != nil {
			return nil, fmt.Errorf("control.token_file: %w", err)
		}
	}
	s.handle("GET /api/status", s.status)
	s.handle("GET /api/keys", s.listKeys, filterParameters...)
	s.handle("DELETE /api/keys", s.purgeKeys, filterParameters...)
	s.handle("GET /api/keys/{hash}", s.showKey, "body")
	s.handle("DELETE /api/keys/{hash}", s.removeKey, "since")
	s.handle("POST /api/keys/resolve", s.resolveKeys)
	s.handle("POST "+lookupPath, s.lookUp)
	s.handle("POST /drain", s.drain)
	s.mux.HandleFunc("POST /pause", s.pause)
	s.handle("POST /resume", s.resume, "ready")
	s.handle("POST /reload", s.reload)
	s.handle("GET /loglevel", s.logLevel)
	s.handle("PUT /loglevel", s.setLogLevel)
	s.mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { s.refuse(w, nil, refused("no_such_call")) })
	if o.PProf {
		s.mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		s.mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		s.mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	return s, nil
}

// handle adds a call that has these parameters in its query, and responds with what it returns.
func (s *Server) handle(pattern string, call func(*http.Request) (any, error), parameters ...string) {
	s.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		var result any
		err := checkQuery(r, parameters)
		if err == nil {
			result, err = call(r)
		}
		if err != nil {
			s.refuse(w, result, err)
			return
		}
		s.writeJSON(w, http.StatusOK, "application/json", result)
	})
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.ContentLength != 0 { // http.Server.ReadTimeout would end long profiles too
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout)) // fails only for a ResponseWriter that is not net/http's
	}
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if err := s.admit(r); err != nil {
		s.refuse(w, nil, err)
		return
	}
	if isPage(r) {
		writePage(w, r)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxBody)
	s.mux.ServeHTTP(w, r)
}
