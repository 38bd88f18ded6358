package outage

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/upstream"
)

// An application server answers 404 until it has deployed its application, and those responses
// would be recorded as the results of the waiting keys. While the service starts, a 404 from a path
// that existed therefore fails the probe. After StartTimeout it passes, because the new version may
// have dropped the path.

var errNotDeployed = errors.New("probe returned status 404 for a path that existed before")

// A pathHistory says whether the probe's path has existed on a host.
type pathHistory struct {
	existed      bool
	missingSince time.Time // the first 404 since it last existed, or zero
}

// check notes the status of a probe that would otherwise pass. It fails for a 404 that began less
// than patience ago.
func (p *pathHistory) check(status int, patience time.Duration) error {
	if status != http.StatusNotFound {
		*p = pathHistory{existed: true}
		return nil
	}
	if !p.existed || patience == 0 {
		return nil
	}
	p.missingSince = cmp.Or(p.missingSince, time.Now())
	if time.Since(p.missingSince) < patience {
		return errNotDeployed
	}
	return nil
}

// sendProbe is like Options.Probe, but applies the rule about 404. It applies if the caller sets
// starting, after a failure to connect, while the host is down, and while it is probed because
// another host is down.
func (d *Detector) sendProbe(ctx context.Context, t upstream.Target, starting bool) (status int, err error) {
	status, err = d.options.Probe(ctx, t)
	if err != nil {
		return status, err
	}
	d.update(t.Host, func(h *host) {
		var patience time.Duration
		if starting || d.ConnectError() != nil || h.state == down || h.hasExtraProbe {
			patience = d.options.StartTimeout
		}
		if err = h.path.check(status, patience); err == nil && patience > 0 && !h.path.missingSince.IsZero() {
			d.hints.Warn("upstream still answers 404", zap.String("hint", "the probed path now counts as deleted, so new keys are forwarded; if the deploy has failed, their 404s are recorded"))
		}
	})
	return status, err
}

// recheckMissingPath is called when a request has succeeded on h. If the path went missing, one
// more probe shows whether it is gone for good, or whether the rule applies to the next start too.
// d.mu must be held.
func (d *Detector) recheckMissingPath(h *host) {
	if since := h.path.missingSince; !since.IsZero() && time.Since(since) >= d.options.StartTimeout {
		h.path = pathHistory{}
		d.probe(h)
	}
}
