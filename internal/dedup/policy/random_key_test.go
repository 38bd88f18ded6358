package policy

import (
	"crypto/rand"
	"testing"
)

func TestKeyIsRandom(t *testing.T) {
	for key, want := range map[Key]bool{
		"3f2b8c1e-9d4a-4e7b-a1c5-0b6d2e8f7a93":                   true,
		"3F2B8C1E-9D4A-4E7B-A1C5-0B6D2E8F7A93":                   true,
		"01941f29-7c00-73e4-a310-744d2167fc5b":                   true,
		"stripe-node-retry-3f2b8c1e-9d4a-4e7b-a1c5-0b6d2e8f7a93": true,
		"01JGFJJZ000YV8T3W5K6Q9M2XA":                             true,
		Key(rand.Text()):                                         true,

		"":                                             false,
		"order-1001":                                   false,
		"3f2b8c1e-9d4a-5e7b-a1c5-0b6d2e8f7a93":         false, // version 5 is a hash
		"3f2b8c1e-9d4a-1e7b-a1c5-0b6d2e8f7a93":         false, // version 1 is a time
		"3f2b8c1e-9d4a-4e7b-c1c5-0b6d2e8f7a93":         false, // another variant
		"3f2b8c1e-9d4a-4e7b-a1c5-0b6d2e8f7a93-1":       false,
		"3f2b8c1e9d4a4e7ba1c50b6d2e8f7a93":             false, // could be MD5
		"pay-3f2b8c1e9d4a4e7ba1c50b6d2e8f7a93":         false,
		"{3f2b8c1e-9d4a-4e7b-a1c5-0b6d2e8f7a93}":       false,
		"3f2b8c1e-9d4a-4e7b-a1c5-0b6d2e8f7a9g":         false,
		"3f2b8c1e_9d4a_4e7b_a1c5_0b6d2e8f7a93":         false,
		"3f2b8c1e-9d4a-4e7b-a1c5-0b6d2e8f7a93-order-1": false,
		"00000000000000000000001001":                   false,
		"01012027000000000000001001":                   false,
		"ORDER000000000000000001001":                   false,
	} {
		if got := key.isRandom(); got != want {
			t.Errorf("%q: got %t, want %t", key, got, want)
		}
	}
}
