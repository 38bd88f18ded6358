package main

import (
	"testing"
	"time"
)

func TestUnreportedDuplicate(t *testing.T) {
	const log = `{"time":"1970-01-01T00:00:10Z","msg":"running without a store replica"}
{"time":"1970-01-01T00:00:20Z","msg":"store replicas have caught up"}
{"time":"1970-01-01T00:00:30Z","msg":"running without a store replica"}
{"time":"1970-01-01T00:00:3
{"time":"1970-01-01T00:00:40Z","msg":"serving"}
`
	reports := [][]period{withoutReplica(log), nil}
	for _, tt := range []struct {
		instance   int
		at         time.Duration
		unreported bool
	}{
		{0, 5 * time.Second, true},
		{0, 15 * time.Second, false},
		{1, 15 * time.Second, true},
		{0, 25 * time.Second, true},
		{0, 35 * time.Second, false},
		{0, 45 * time.Second, true},
	} {
		h := history{
			attempts:   []attempt{{number: 1, instance: tt.instance, begin: int64(tt.at)}, {number: 2, begin: int64(time.Minute)}},
			executions: []execution{{attempt: 1, at: int64(tt.at)}, {attempt: 2, at: int64(time.Minute)}},
		}
		if got := h.hasUnreportedDuplicate(reports); got != tt.unreported {
			t.Errorf("first execution at instance %d after %v: got %v, want %v", tt.instance, tt.at, got, tt.unreported)
		}
	}
}
