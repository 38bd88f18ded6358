package control

import (
	"net/http"
	"runtime"
	"time"

	"idemproxy/internal/metrics"
	"idemproxy/internal/server/health"
)

type processStatus struct {
	Ready        bool               `json:"ready"`      // the readiness that /readyz reports
	Conditions   []health.Condition `json:"conditions"` // most severe first
	Warnings     []health.Warning   `json:"traffic_warnings,omitempty"`
	Version      string             `json:"version"`
	Go           string             `json:"go"`
	Instance     string             `json:"instance,omitempty"`
	Started      time.Time          `json:"started"`
	Uptime       int64              `json:"uptime_seconds"`
	LogLevel     string             `json:"log_level"`
	ReadOnly     bool               `json:"read_only"` // true if no token is configured
	Upstream     string             `json:"upstream"`
	ErrorsInARow int64              `json:"server_errors_in_a_row"` // among the latest responses to guarded requests
	Store        storeStatus        `json:"store"`
	Passed       int64              `json:"passed_through"` // requests that match no route
	Unguarded    int64              `json:"unmatched_keys"` // passed-through requests that have an idempotency key and an unsafe method
	Routes       []routeStatus      `json:"routes"`
}

type storeStatus struct {
	Type       string                    `json:"type"`
	Operations map[string]metrics.Timing `json:"operations"`
	Guarantee  any                       `json:"guarantee"`
}

// routeStatus describes an active route. Its counters are totals since the process started.
type routeStatus struct {
	Name            string   `json:"name"`
	Mode            string   `json:"mode"`
	Methods         []string `json:"methods"`
	Host            string   `json:"host,omitempty"`
	Path            string   `json:"path"`
	IdentityHeaders []string `json:"identity_headers"`
	metrics.Counts
	Settings  any `json:"settings"`
	Guarantee any `json:"guarantee"`
}

func (s *Server) status(*http.Request) (any, error) {
	ready, conditions := s.Program.Conditions()
	for i := range conditions {
		conditions[i].Since = conditions[i].Since.UTC().Truncate(time.Millisecond)
	}
	totals := s.Metrics.Totals()

	status := processStatus{
		Ready: ready, Conditions: conditions, Warnings: s.Program.Warnings(),
		Version: s.Version, Go: runtime.Version(), Instance: s.Instance,
		Started: s.started.UTC().Truncate(time.Millisecond), Uptime: int64(time.Since(s.started).Seconds()),
		LogLevel: s.LogLevel.String(), ReadOnly: s.token == nil, Upstream: s.Upstream,
		Store: storeStatus{s.StoreType, totals.Store, s.StoreGuarantee}, ErrorsInARow: totals.ErrorsInARow,
		Passed: totals.Routes[""].Requests["passed_through"], Unguarded: totals.UnmatchedKeys, Routes: []routeStatus{},
	}
	for _, rt := range s.Program.Routes() {
		rule := rt.Rule
		status.Routes = append(status.Routes, routeStatus{
			Name: rule.Name, Mode: string(rule.Mode), Methods: rule.Methods,
			Host: rule.Host, Path: rule.Path, IdentityHeaders: identityHeaders(rule),
			Counts: totals.Routes[rule.Name], Settings: rt.Settings, Guarantee: rt.Guarantee,
		})
	}
	return status, nil
}

func (s *Server) acknowledgeLoss(r *http.Request) (any, error) {
	return s.keys(r).AcknowledgeLoss(r.Context())
}

func (s *Server) drain(r *http.Request) (any, error) {
	s.Program.Drain(s.actor(r))
	return map[string]bool{"draining": true}, nil
}

func (s *Server) reload(r *http.Request) (any, error) {
	result, errs := s.Program.Reload(s.actor(r))
	if len(errs) > 0 {
		return map[string]any{"result": result, "errors": errs}, problemCode("config_refused")
	}
	return map[string]string{"result": string(result)}, nil
}
