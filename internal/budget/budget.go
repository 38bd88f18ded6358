// Package budget divides the process's memory among its uses. Every limit that depends on the Go
// memory limit (GOMEMLIMIT) is computed here. All sizes are in bytes.
//
// The shares are rarely full at the same time, so together they exceed the Go memory limit. make
// test SUITE=abuse checks that the process then stays within 90% of its container.
package budget

import (
	"runtime/debug"

	"github.com/pbnjay/memory"
)

// ContainerRatio is the part of a container's memory that becomes the Go memory limit. The rest is
// headroom for the kernel and for the Go runtime, which can exceed its limit when starved of CPU.
const ContainerRatio = 0.75

const (
	mib           = 1 << 20
	runtimeMemory = 10 * mib // what the process needs without any clients
)

// A Limit is a Go memory limit. Outside a container, it is math.MaxInt64 unless GOMEMLIMIT is set.
type Limit int64

// Current returns the Go memory limit of the process.
func Current() Limit { return Limit(debug.SetMemoryLimit(-1)) }

// Default returns the default of limits.max_buffered_bytes and of store.memory.max_bytes.
func (l Limit) Default() int64 { return min(int64(l)/3, 256*mib) }

// FileIndex returns the limit on the file store's index.
func (l Limit) FileIndex() int64 { return int64(l) / 3 }

// ReceiveWindows returns the limit on the total growth of HTTP/2 receive windows for the upstream's
// responses.
func (l Limit) ReceiveWindows() int64 { return int64(l) / 16 }

// LargeEntry is the size of an entry for which LargeOperations is calculated.
const LargeEntry = mib

// LargeOperations returns how many store operations with a large entry may run concurrently, and
// likewise how many large bodies may be parsed. No other limit counts the copies that they make.
//
// In a 128 MiB container, the result is 2. The same limit applies to the responses above 64 KiB
// that are examined for release_if and error_if, and MediumParsers to those above 4 KiB. Further
// responses wait, and keep their claims.
func (l Limit) LargeOperations() int { return int(min(max(l/(48*mib), 2), 1024)) }

// MediumParsers returns how many requests with a body of up to 64 KiB may be parsed concurrently.
func (l Limit) MediumParsers() int { return 2 * l.LargeOperations() }

// Frames returns how many compressed records of 16 to 64 KiB may wait for the decompressor.
func (l Limit) Frames() int { return 32 * l.LargeOperations() }

// Clients returns the limit on the memory for client connections and requests, given the limits of
// the store and of buffered bodies.
//
// Clients get the memory that the store, the bodies, and the garbage collector leave, but at least
// about five ninths of l. Up to shared bytes of that are borrowed from the limit on bodies. Without
// a Go memory limit, clients get a quarter of the machine.
func (l Limit) Clients(store, bodies int64) (clients, shared int64) {
	const most = 1 << 40 // prevents overflows
	limit := int64(l)
	left := limit - min(store, most) - min(bodies, most) - max(limit/8, 32*mib)
	if machine := int64(memory.TotalMemory()); machine > 0 && limit > machine {
		return max(machine/4, 16*mib), 0
	}
	clients = min(max(left, limit/9*5-runtimeMemory, 16*mib), most)
	return clients, max(0, min(clients-left, bodies, clients/4*3))
}

// ContainerFor returns a container size, in multiples of 64 MiB, for which Limit.Clients is at
// least n.
func ContainerFor(n int64) int64 {
	const step = 64 * mib
	return (int64(float64((n+runtimeMemory)/5*9)/ContainerRatio)/step + 1) * step
}
