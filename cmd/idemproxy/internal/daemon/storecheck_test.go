package daemon

import (
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/metrics"
	"idemproxy/internal/store/driver"
)

func TestWarningsAreRepeatedDaily(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		check := storeCheck{log: zap.New(core), capacity: &capacityWatch{metrics: metrics.New("", metrics.Labels{})}}
		for range 49 {
			check.report([]driver.Warning{{Text: "it may evict claims"}})
			time.Sleep(time.Hour)
		}
		if n := logs.Len(); n != 3 {
			t.Errorf("got %d log entries in two days, want 3", n)
		}
	})
}

func TestAdvisoryWarningIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		check := storeCheck{log: zap.New(core), capacity: &capacityWatch{metrics: metrics.New("", metrics.Labels{})}}
		for range 3 {
			check.report(nil) // the store is unreachable
			check.report([]driver.Warning{{Text: "it forgets keys in a restart", Advisory: true}})
			time.Sleep(2 * repeatInterval)
		}
		if n := logs.Len(); n != 1 {
			t.Errorf("got %d log entries, want 1", n)
		}
	})
}
