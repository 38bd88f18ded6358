package main

import (
	"bytes"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"idemproxy/test/testenv"
)

// An impairment is what a shim does to some of what passes.
type impairment struct {
	oneIn         int           // how much is some: 1 is everything, 0 nothing
	delay         time.Duration // holds it back
	late          time.Duration // holds back requests, and delivers them even if their sender has left
	losesRequests bool          // and what follows on their connection
	losesReplies  bool          // likewise
}

func (w *impairment) hits() bool { return w.oneIn > 0 && rand.IntN(w.oneIn) == 0 }

// A shim is a TCP proxy that applies its current impairment to the traffic.
type shim struct {
	*testenv.Shim
	impairment atomic.Pointer[impairment]
	holding    atomic.Int64 // number of delayed requests that have not been delivered yet
}

func (r *run) newShim(target string) (*shim, error) {
	s := &shim{Shim: testenv.NewShim(testenv.FreeAddr(), target)}
	s.OnRequest, s.OnReply = s.onRequest, s.onReply
	s.impairment.Store(&impairment{})
	r.shims = append(r.shims, s)
	return s, s.Listen()
}

func (s *shim) onRequest(request []byte) bool {
	w := s.impairment.Load()
	if !w.hits() || isRoleChange(request) {
		return true
	}
	s.holding.Add(1)
	defer s.holding.Add(-1)
	time.Sleep(w.delay + w.late)
	return !w.losesRequests
}

func (s *shim) onReply([]byte) bool {
	w := s.impairment.Load()
	if !w.hits() {
		return true
	}
	time.Sleep(w.delay)
	return !w.losesReplies
}

// isRoleChange reports whether request is a Sentinel's command to change roles. Delivered
// late, it would make Redis discard its data, which no guarantee covers.
func isRoleChange(request []byte) bool { return bytes.Contains(request, []byte("SLAVEOF")) }
