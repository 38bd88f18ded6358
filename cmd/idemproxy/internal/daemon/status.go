package daemon

import (
	"encoding/json"
	"sync"

	"idemproxy/internal/config"
	"idemproxy/internal/control"
	"idemproxy/internal/server/health"
)

// Conditions implements control.Program.
func (d *Daemon) Conditions() (ready bool, all []health.Condition) {
	ready, found := d.proxy.Conditions()
	all = append([]health.Condition{}, found...) // non-nil, so that it encodes as [] in JSON
	for _, c := range []*health.Condition{d.dataLoss.Load(), d.keyMismatch.Load(), d.replicaBehind.Load()} {
		if c != nil {
			all = append(all, *c)
		}
	}
	all = append(all, d.check.capacity.current()...)
	d.config.mu.Lock()
	defer d.config.mu.Unlock()
	if d.config.rejected != nil {
		all = append(all, *d.config.rejected)
	}
	return ready, all
}

// Warnings implements control.Program.
func (d *Daemon) Warnings() []health.Warning { return d.proxy.Warnings() }

// Routes implements control.Program. The status page calls it every few seconds, so the result is
// kept until the next reload.
func (d *Daemon) Routes() []control.Route {
	d.config.mu.Lock()
	if d.config.routes == nil {
		cfg := d.config.current
		d.config.routes = sync.OnceValue(func() []control.Route { return describeRoutes(cfg) })
	}
	routes := d.config.routes
	d.config.mu.Unlock()
	return routes() // may be slow, so it must not hold up a readiness probe
}

func describeRoutes(cfg *config.Config) (routes []control.Route) {
	for i := range cfg.Routes {
		routes = append(routes, control.Route{
			Rule: &cfg.Routes[i], Settings: encoded(cfg.RouteSettings(i)), Guarantee: encoded(cfg.RouteGuarantee(i)),
		})
	}
	return routes
}

// encoded returns v as JSON, which takes less memory and is quicker to send. If that fails, it
// returns v, so that the control server reports the error.
func encoded(v any) any {
	text, err := json.Marshal(v)
	if err != nil {
		return v
	}
	return json.RawMessage(text)
}
