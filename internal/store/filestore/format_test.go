package filestore

import (
	"testing"

	"idemproxy/internal/store/driver"
)

// A version that doesn't know the mark copies it, as a lease, into the entry that replaces a
// success.
func TestCopiedMarkIsVoid(t *testing.T) {
	marked := encode(7, "id", driver.Stored{State: driver.Recorded, Succeeded: true})
	old, err := decode(7, marked)
	if err != nil || !isSuccess(7, marked) {
		t.Fatalf("the success is not marked, or unreadable: %v", err)
	}
	if isSuccess(8, encode(8, "id", driver.Stored{State: driver.Recorded, LeaseEnd: old.LeaseEnd})) {
		t.Error("the copied mark hides the new entry")
	}
}
