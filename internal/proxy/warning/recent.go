package warning

import "sync/atomic"

// recentRequests remembers which key ID each recent request had, in 512 KiB. A new request
// overwrites any other in its slot, so a retry is likely to be recognized for the next 45,000
// requests.
type recentRequests [1 << 16]atomic.Uint64

// idBits is the size of the ID's hash in a slot. The other 40 bits identify the request, so one
// request in 2^40 is mistaken for another.
const idBits = 24

// changed stores the hashes of a request and its key ID, and reports whether that request last had
// another ID.
func (r *recentRequests) changed(request, id uint64) bool {
	entry := request>>idBits<<idBits | id>>(64-idBits)
	old := r[request%uint64(len(r))].Swap(entry)
	return old != entry && old>>idBits == entry>>idBits
}
