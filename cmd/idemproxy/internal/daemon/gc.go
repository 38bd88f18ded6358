package daemon

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// heapGrowth is the number of bytes by which a small heap may grow before the garbage collector
// runs.
const heapGrowth = 16 << 20

// tuneGC makes the garbage collector run less often while the heap is small. By default, the
// collector runs each time the heap doubles, which happens many times per second under load.
// GOMEMLIMIT still applies, and setting GOGC disables the tuning.
//
// In make bench, the tuning saves about 5% of the CPU time per request with the Redis store. To
// compare, run the benchmark with GOGC=100.
func tuneGC() {
	if os.Getenv("GOGC") != "" {
		return
	}
	type sentinel struct{ _ *sentinel }
	var adjust func(*sentinel)
	adjust = func(s *sentinel) {
		live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		metrics.Read(live)
		// Express heapGrowth as a percentage of the live heap. Count the heap as at least 4 MiB
		// (heapGrowth/4), which is the runtime's minimum heap size.
		percent := heapGrowth * 100 / max(live[0].Value.Uint64(), heapGrowth/4)
		debug.SetGCPercent(int(max(percent, 100)))
		runtime.SetFinalizer(s, adjust) // run again after the next collection
	}
	adjust(new(sentinel))
}
