package proxy

import (
	"fmt"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/server/backlog"
	"idemproxy/internal/server/health"
)

// reportLimit shows a change of the learned limit in the metrics and the log.
func (p *Proxy) reportLimit(old, current backlog.Limit) {
	p.options.Metrics.LearnedLimit.Set(float64(current.Size))
	switch {
	case old.Size == 0:
		p.options.Log.Warn("learned limit applies", zap.Int("limit", current.Size),
			zap.String("hint", "the upstream rejected concurrent requests, so further new keys wait; set upstream.capacity to avoid those rejections"))
	case current.Size == 0:
		lasted := time.Since(old.Since)
		p.options.Log.Info("learned limit ended", zap.Int("limit", old.Size), zap.Duration("lasted", lasted))
	}
}

// limitConditions returns a health condition if a learned limit applies.
func (p *Proxy) limitConditions() []health.Condition {
	limit := p.admissions.Limiter.Limit()
	if limit.Size == 0 {
		return nil
	}
	detail := fmt.Sprintf("the upstream rejected concurrent requests, so the limit is %d at a time; "+
		"set upstream.capacity to avoid those rejections", limit.Size)
	return []health.Condition{{Code: "learned_limit", Since: limit.Since, Detail: detail}}
}
