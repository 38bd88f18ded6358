package budget

import (
	"math"
	"runtime"
	"runtime/metrics"
	"sync"
	"sync/atomic"
)

// LargeAllocation is the size in bytes from which Allocate may wait.
const LargeAllocation = 16 << 10

// allocating makes checking the memory and allocating it one step.
var allocating sync.Mutex

// Allocate returns an empty slice with capacity n. Under a Go memory limit, large allocations are
// serialized, and call Reclaim first. Any number of callers may be waiting, so a caller must hold
// no lock and little memory.
func Allocate(n int) []byte {
	if n >= LargeAllocation && Current() < math.MaxInt64 {
		allocating.Lock()
		defer allocating.Unlock()
		Reclaim()
	}
	return make([]byte, 0, n)
}

// reclaimInterval is how many bytes the process must allocate between two collections by Reclaim.
// If live data alone exceeds the limit, every call would otherwise wait for a collection that frees
// almost nothing.
const reclaimInterval = mib

// nextReclaim is the value that /gc/heap/allocs:bytes must reach before Reclaim collects again.
var nextReclaim atomic.Uint64

// Reclaim waits for one garbage collection if the process exceeds the Go memory limit, about once
// per reclaimInterval at most. The runtime limits the collector to half of the CPU time, so code
// that does little but allocate can outrun it. See https://go.dev/doc/gc-guide#Memory_limit.
func Reclaim() {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/gc/heap/allocs:bytes"},
	}
	metrics.Read(samples)
	total, released, reusable := samples[0].Value.Uint64(), samples[1].Value.Uint64(), samples[2].Value.Uint64()
	allocated := samples[3].Value.Uint64()
	if total-released-reusable > uint64(Current()) && allocated >= nextReclaim.Load() {
		runtime.GC()
		// only now, so that concurrent callers wait too
		nextReclaim.Store(allocated + reclaimInterval)
	}
}
