package budget

import (
	"math"
	"testing"

	"github.com/pbnjay/memory"
)

func TestClients(t *testing.T) {
	for _, c := range []struct {
		name         string
		limit        Limit
		others, want int64 // in MiB
	}{
		{"32 MiB with the memory store", 24 * mib, 16, 16},
		{"128 MiB with the memory store", 96 * mib, 64, 43},
		{"128 MiB with Redis", 96 * mib, 32, 43},
		{"1 GiB with the memory store", 768 * mib, 512, 416},
		{"1 GiB with Redis", 768 * mib, 256, 416},
		{"2 GiB with Redis", 1536 * mib, 256, 1088},
		{"no container", math.MaxInt64, 512, int64(memory.TotalMemory()) / 4 / mib},
	} {
		if got := c.limit.Clients(c.others*mib) / mib; got != c.want {
			t.Errorf("%s: got %d MiB, want %d MiB", c.name, got, c.want)
		}
	}
}
