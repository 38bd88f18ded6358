package reconcile

import (
	"testing"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/recovery"
)

func TestPassedCheckEndsAlarmAndRestartsCount(t *testing.T) {
	r := New(Options{Rule: &policy.Rule{}, Log: zap.NewNop()})
	for range 2 {
		for i := 1; i <= alarmAfter+1; i++ {
			r.applyCheck(result{label: recovery.LookupAbsent}, "order")
			if _, raised := r.Condition(); raised != (i >= alarmAfter) {
				t.Fatalf("after %d failures, raised = %v", i, raised)
			}
		}
		r.applyCheck(result{label: recovery.LookupFound}, "order")
		if _, raised := r.Condition(); raised {
			t.Fatal("the alarm outlived a passed check")
		}
	}
}
