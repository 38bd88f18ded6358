package daemon

import (
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"idemproxy/internal/metrics"
	"idemproxy/internal/store/driver"
)

func TestCapacityWarnsOncePerEpisode(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	w := capacityWatch{metrics: metrics.New("test", metrics.Labels{}), log: zap.New(core), since: map[string]time.Time{}}
	for _, step := range []struct{ used, warnings, conditions int }{
		{79, 0, 0}, {80, 1, 1}, {100, 1, 1}, {76, 1, 1}, {81, 1, 1}, {74, 1, 0}, {79, 1, 0}, {90, 2, 1},
	} {
		w.update(nil) // an outage does not end the episode
		w.update([]driver.Usage{{Limit: "max_entries", Used: int64(step.used), Max: 100}, {Limit: "max_bytes", Used: 1, Max: 100}})
		if logs.Len() != step.warnings || len(w.current()) != step.conditions {
			t.Fatalf("got %d warnings and conditions %v, want %+v", logs.Len(), w.current(), step)
		}
	}
}
