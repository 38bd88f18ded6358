package budget

import (
	"math"
	"testing"

	"github.com/pbnjay/memory"
)

func TestClients(t *testing.T) {
	for _, c := range []struct {
		name                           string
		limit                          Limit
		store, bodies, clients, shared int64 // in MiB
	}{
		{"32 MiB with the memory store", 24 * mib, 8, 8, 16, 8},
		{"128 MiB with the memory store", 96 * mib, 32, 32, 43, 32},
		{"128 MiB with Redis", 96 * mib, 0, 32, 43, 11},
		{"1 GiB with the memory store", 768 * mib, 256, 256, 416, 256},
		{"1 GiB with Redis", 768 * mib, 0, 256, 416, 0},
		{"2 GiB with Redis", 1536 * mib, 0, 256, 1088, 0},
		{"no container", math.MaxInt64, 256, 256, int64(memory.TotalMemory()) / 4 / mib, 0},
	} {
		if clients, shared := c.limit.Clients(c.store*mib, c.bodies*mib); clients/mib != c.clients || shared/mib != c.shared {
			t.Errorf("%s: got %d MiB with %d shared, want %d with %d", c.name, clients/mib, shared/mib, c.clients, c.shared)
		}
	}
}

func TestContainerFor(t *testing.T) {
	clientsIn := func(container int64) int64 {
		limit := Limit(float64(container) * ContainerRatio)
		clients, _ := limit.Clients(limit.Default(), limit.Default())
		return clients
	}
	for n := int64(20 * mib); n < 500*mib; n += 7 * mib {
		if size := ContainerFor(n); clientsIn(size) < n || clientsIn(size-64*mib) > n {
			t.Errorf("for %d MiB: got %d MiB, which is not the smallest container that is large enough", n/mib, size/mib)
		}
	}
}
