package outage

import (
	"fmt"
	"net/http"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/upstream"
)

// A wrong health_path never passes, so one failed request would block new keys forever. To catch
// that mistake, the detector checks the path right after a host's first successful request, when
// the service is known to work. If the check fails, the path is distrusted until it passes. Each
// host has its own check, because a path can be right for one host and wrong for another.

// maxCheckedHosts limits the checks, because clients choose the Host.
const maxCheckedHosts = maxHosts / 2

// checkPath probes the host of a successful request, unless health_path has passed there. One check
// runs at a time, so that a path which hangs occupies only one of the service's workers. A later
// success makes up for a skipped check.
func (d *Detector) checkPath(t upstream.Target) {
	d.mu.Lock()
	defer d.mu.Unlock()
	h := d.hosts[t.Host]
	if h == nil && len(d.hosts) < maxCheckedHosts {
		h = d.track(t)
	}
	if h == nil || h.hasPassed() {
		return
	}
	idle := d.checking == nil || d.checking.probes == 0
	if probesFollow := idle || h.state == down; probesFollow && h.checkBegan.IsZero() {
		h.checkBegan = time.Now()
	}
	if idle {
		d.checking = h
		d.probe(h)
	}
}

func (h *host) hasPassed() bool { return !h.lastPass.IsZero() }

// blamesPath reports whether the failure of a probe that began at the given time shows that
// health_path is wrong.
func (h *host) blamesPath(probeBegan time.Time) bool {
	return !h.hasPassed() && !h.checkBegan.IsZero() && !probeBegan.Before(h.checkBegan)
}

// logPass reports, once each, that health_path answers or that it doesn't exist. A service whose
// catch-all handler accepts only POST answers 405 for a missing path.
func (d *Detector) logPass(status int) {
	if status == http.StatusNotFound || status == http.StatusMethodNotAllowed {
		d.suggest(&d.suggestedOtherPath,
			fmt.Sprintf("upstream.health_path answers %d, so it checks nothing; correct the path and restart the proxy", status))
	} else {
		d.answered.Do(func() { d.options.Log.Info("health_path answers", zap.Int("status", status)) })
	}
}
