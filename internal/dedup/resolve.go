package dedup

import (
	"cmp"
	"context"

	"idemproxy/internal/store/driver"
)

// ResolvedEntry returns the entry that replaces an unknown outcome whose response has since been
// established. It fills in the fields of response that identify the operation, so that the client's retry
// is replayed.
func ResolvedEntry(unknown driver.Entry, response *Record) (driver.Entry, error) {
	claim, err := DecodeRecord(unknown.Data)
	if err != nil {
		return driver.Entry{}, err
	}
	response.Fingerprint, response.ReplayScope = claim.Fingerprint, claim.ReplayScope
	response.Route, response.Instance, response.slot = claim.Route, claim.Instance, claim.slot
	// A claim from version 0.1.0 has no hold time, but its TTL started when it was made.
	ttl := cmp.Or(claim.hold, unknown.TTL+max(0, response.Time.Sub(claim.Time)))
	// The new token keeps a returning holder from mistaking the record for its own.
	return driver.Entry{State: driver.Recorded, Token: driver.NewToken(), TTL: ttl, Data: response.Encode()}, nil
}

// CleanUp frees the response parts and the quota slot of an entry that was removed from store. If the
// store fails, both expire on their own.
func CleanUp(ctx context.Context, store driver.Store, removed driver.Entry) {
	r, err := DecodeRecord(removed.Data)
	if err != nil {
		return
	}
	if r.Parts.Count > 0 {
		removeParts(ctx, store, removed.Token, r.Parts.Count)
	}
	if r.slot.quota != "" {
		_ = writeQuota(ctx, store, r.slot.quota, &quotaChange{bucket: r.slot.bucket, remove: true})
	}
}
