package pgstore

import (
	"testing"
	"time"

	"idemproxy/internal/setting"
)

func TestURLOverridesIdleDefaults(t *testing.T) {
	for query, want := range map[setting.Secret][2]time.Duration{
		"":                             {idleTime, idleCheckPeriod},
		"?pool_max_conn_idle_time=30m": {30 * time.Minute, idleCheckPeriod},
		"?pool_health_check_period=1m": {idleTime, time.Minute},
	} {
		c := DefaultConfig()
		c.URL = "postgres://127.0.0.1/db" + query
		pool, err := c.newPool(nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := [2]time.Duration{pool.Config().MaxConnIdleTime, pool.Config().HealthCheckPeriod}; got != want {
			t.Errorf("%q: got idle time and period %v, want %v", query.Reveal(), got, want)
		}
		pool.Close()
	}
}
