package budget

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestAllocateAboveLimitCollectsOncePerInterval(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1))
	const intervals = 8
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range intervals * reclaimInterval / LargeAllocation {
		Allocate(LargeAllocation)
	}
	runtime.ReadMemStats(&after)
	if n := after.NumForcedGC - before.NumForcedGC; n < intervals/2 || n > intervals*2 {
		t.Errorf("got %d forced collections, want about %d", n, intervals)
	}
}
