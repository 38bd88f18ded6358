package budget

import (
	"math"
	"runtime"
	"runtime/metrics"
	"sync"
)

// LargeAllocation is the size in bytes from which Allocate may wait.
const LargeAllocation = 16 << 10

// allocating makes checking the memory and allocating it one step.
var allocating sync.Mutex

// Allocate returns an empty slice with capacity n. Under a Go memory limit, large allocations are
// serialized, and call Reclaim first. Any number of callers may be waiting, so a caller must hold no lock
// and little memory.
func Allocate(n int) []byte {
	if n >= LargeAllocation && Current() < math.MaxInt64 {
		allocating.Lock()
		defer allocating.Unlock()
		Reclaim()
	}
	return make([]byte, 0, n)
}

// Reclaim waits for one garbage collection if the process exceeds the Go memory limit. The runtime
// limits the collector to half of the CPU time, so code that does little but allocate can outrun it.
// See https://go.dev/doc/gc-guide#Memory_limit.
func Reclaim() {
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}, {Name: "/memory/classes/heap/free:bytes"}}
	metrics.Read(samples)
	total, released, reusable := samples[0].Value.Uint64(), samples[1].Value.Uint64(), samples[2].Value.Uint64()
	if total-released-reusable > uint64(Current()) {
		runtime.GC()
	}
}
