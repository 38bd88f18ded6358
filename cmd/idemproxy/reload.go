package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/config"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy"
	"idemproxy/internal/proxy/control"
	"idemproxy/internal/proxy/health"
)

// A reloader loads the configuration again while the program serves, and puts in force
// what can change then.
type reloader struct {
	settings *settings
	level    zap.AtomicLevel
	log      *zap.Logger
	metrics  *metrics.Metrics
	*proxy.Proxy

	hangups chan os.Signal
	changes <-chan struct{} // of the file

	mu      sync.Mutex
	started *config.Config    // what needs a restart is still as it was here
	loaded  *config.Config    // the last that was not refused
	refused *health.Condition // of those after it
}

// newReloader notes signals and changes of the file from now on, so that none is missed while
// the program starts.
func newReloader(ctx context.Context, s *settings) *reloader {
	r := &reloader{settings: s, hangups: make(chan os.Signal, 1)}
	signal.Notify(r.hangups, syscall.SIGHUP)
	if file := s.path(); file != "" && !s.isPipe() {
		r.changes = config.Watch(ctx, file)
	}
	return r
}

// run reloads when it is told to, until ctx ends.
func (r *reloader) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.hangups:
			r.Reload("SIGHUP")
		case <-r.changes:
			r.Reload("the file changed")
		}
	}
}

// Reload implements control.Program. It logs and counts how it went; where there are faults
// nothing has changed.
func (r *reloader) Reload(by string) (result string, faults []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	tellSystemd(r.log, isReloading())
	state := isServing
	defer func() { tellSystemd(r.log, state) }()
	next, err := r.settings.reload()
	if err == nil {
		result, err = r.apply(next, by)
	}
	if err == nil {
		r.refused = nil
	} else {
		state = isOutdated
		result, faults = metrics.ReloadRejected, strings.Split(err.Error(), "\n")
		r.log.Error("the new configuration was refused; the old one stays in force", zap.String("because", by), zap.Strings("errors", faults))
		since := time.Now()
		if r.refused != nil {
			since = r.refused.Since
		}
		r.refused = &health.Condition{Code: "config_refused", Since: since, Detail: "the new configuration was refused, and the old one stays in force", Errors: faults}
	}
	r.metrics.ConfigReload(result)
	return result, faults
}

// apply puts a configuration in force, as far as that can be done without a restart.
func (r *reloader) apply(next *config.Config, by string) (result string, err error) {
	changed := r.loaded.Changes(next)
	// A file that was cut off is still YAML.
	if len(next.Routes) == 0 && len(r.loaded.Routes) > 0 && next.Origin("routes") == "default" {
		return "", errors.New("it has no routes any more, so that nothing would be guarded; if that is meant, say routes: []")
	}
	if slices.ContainsFunc(changed, config.Reloadable) {
		if err := r.Proxy.Reload(proxy.Reloadable{Routes: next.Routes, Limits: next.Limits, AccessLog: next.Log.Access}); err != nil {
			return "", err
		}
	}
	if slices.Contains(changed, "log.level") { // otherwise a level that was set by hand stays
		r.level.SetLevel(levelOf(next.Log))
	}
	r.loaded = next
	result = metrics.ReloadUnchanged
	if len(changed) > 0 {
		result = metrics.ReloadOK
	}
	r.log.Info("configuration loaded again", zap.String("because", by), zap.String("result", result), zap.Strings("changed", changed), zap.Int("routes", len(next.Routes)))
	for _, w := range next.Warnings(os.Environ()) {
		r.log.Warn(w.Message, zap.String("setting", w.Path), zap.Stringer("at", w.Origin))
	}
	if restart := slices.DeleteFunc(r.started.Changes(next), config.Reloadable); len(restart) > 0 {
		r.log.Warn("changed settings that need a restart: " + strings.Join(restart, ", "))
	}
	return result, nil
}

// Conditions implements control.Program.
func (r *reloader) Conditions() (ready bool, all []health.Condition) {
	ready, found := r.Proxy.Conditions()
	all = append([]health.Condition{}, found...) // never null in JSON
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.refused != nil {
		all = append(all, *r.refused)
	}
	return ready, all
}

// Routes implements control.Program.
func (r *reloader) Routes() []control.Route {
	r.mu.Lock()
	defer r.mu.Unlock()
	var routes []control.Route
	for i := range r.loaded.Routes {
		routes = append(routes, control.Route{Rule: &r.loaded.Routes[i], Settings: r.loaded.RouteSettings(i)})
	}
	return routes
}
