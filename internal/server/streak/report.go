package streak

import (
	"fmt"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/server/health"
)

const (
	keysWait  = "apart from trials, new keys like the failed ones wait and stay free"
	probeHint = "the probe has not noticed this outage; to lose fewer operations, " +
		"make sure that upstream.health_path names a path that checks the database and fails fast"
	// staleAfter is how long after its latest 500 a streak is still a health condition.
	staleAfter = 15 * time.Second
)

// report logs a long streak once, and once more if it lasts without a failed probe. t.mu must be
// held.
func (t *Tracker) report(s *streak, probeFails bool) {
	if !s.isReported {
		s.isReported = true
		t.log.Warn("streak of 500s began", zap.String("hint", keysWait))
		return
	}
	if !s.blamesProbe && !probeFails && time.Since(s.began) >= trialInterval {
		s.blamesProbe = true
		t.log.Warn("streak of 500s continues", zap.String("hint", probeHint))
	}
}

func (t *Tracker) reportEnd(s *streak) {
	if s.isReported {
		t.log.Warn("streak of 500s ended", zap.Int("failed", s.length), zap.Duration("lasted", time.Since(s.began)),
			zap.String("hint", "these operations are unresolved, so the proxy blocks their retries until you resolve them; "+
				"list them with `idemproxy keys list --failed -c FILE`"))
	}
}

// Conditions returns the health condition "error_streak", if it applies.
func (t *Tracker) Conditions() []health.Condition {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.current.Load()
	if s == nil || !s.isReported || time.Since(s.latest) > staleAfter {
		return nil
	}

	detail := fmt.Sprintf("the upstream has answered 500 to %d operations in a row; %s", s.length, keysWait)
	if s.blamesProbe {
		detail += "; " + probeHint
	}
	return []health.Condition{{Code: "error_streak", Since: s.began, Detail: detail}}
}
