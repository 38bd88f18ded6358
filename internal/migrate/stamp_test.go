package migrate

import (
	"testing"
	"time"

	"idemproxy/internal/store/marker"
)

func TestStep1DoesNotMarkNewStoreWithoutOldStore(t *testing.T) {
	withFiles(t, "old store is gone", func(t *testing.T, old, next *file) {
		old.step.Own.Keyspace = "old"
		for _, tc := range []struct {
			oldStore func() error
			want     string
		}{{down, ""}, {healthy, "old"}} {
			_, err := marker.RemovePartner(t.Context(), next.store)
			must(t, err)
			old.store.hook = tc.oldStore
			time.Sleep(stampInterval)
			must(t, old.step.check(t.Context()))
			if got, err := marker.ReadPartner(t.Context(), next.store); got != tc.want || err != nil {
				t.Errorf("got partner %q, %v; want %q", got, err, tc.want)
			}
		}
	})
}
