package daemon

import (
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/server/health"
)

// reportReplicas updates the log, the metric, and the health condition with the number of replicas
// that are behind.
func (d *Daemon) reportReplicas(behind int) {
	d.metrics.ReplicasBehind.Set(float64(behind))
	if d.config.initial.Store.Redis.WaitReplicas != nil {
		return // the store rejects new keys instead, which the health monitor reports
	}
	if behind == 0 {
		d.replicaBehind.Store(nil)
		d.log.Info("store replicas have caught up")
		return
	}

	const detail = "a Redis replica doesn't acknowledge writes promptly, or the Redis user may not run WAIT; " +
		"a failover to that replica can forget keys, and their retries then execute again"
	d.replicaBehind.CompareAndSwap(nil, &health.Condition{Code: "replica_behind", Since: time.Now(), Detail: detail})
	d.log.Warn("running without a store replica", zap.Int("replicas", behind),
		zap.String("hint", detail+"; see docs/operations/stores.md#failover"))
}
