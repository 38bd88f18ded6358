package filestore_test

import (
	"fmt"
	"testing"
	"time"

	"idemproxy/internal/store/driver"
)

// BenchmarkClaimAndRecord measures claiming an ID and then storing a 350-byte record for it. Both
// writes are synced to disk.
func BenchmarkClaimAndRecord(b *testing.B) {
	for _, clients := range []int{1, 64} {
		b.Run(fmt.Sprintf("%d clients", clients), func(b *testing.B) {
			s := open(b, newPath(b), 0)
			todo := make(chan struct{}, clients)
			done := make(chan error, clients)
			b.ReportAllocs()
			b.ResetTimer()
			for range clients {
				go func() {
					var failed error
					for range todo {
						id, c := newID(), newClaim()
						_, _, err := s.Swap(b.Context(), id, driver.Version{}, c)
						if err == nil {
							_, _, err = s.Swap(b.Context(), id, c.Version(), driver.Entry{State: driver.Recorded, TTL: time.Hour, Data: make([]byte, 350)})
						}
						if err != nil {
							failed = err
						}
					}
					done <- failed
				}()
			}
			for range b.N {
				todo <- struct{}{}
			}
			close(todo)
			for range clients {
				must(b, <-done)
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "pairs/s")
		})
	}
}
