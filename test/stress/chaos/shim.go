package main

import (
	"bytes"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"idemproxy/test/support/testenv"
)

// An impairment describes how a shim disrupts a fraction of its traffic.
type impairment struct {
	// affects one in every oneIn chunks of data; 0 disables the impairment
	oneIn      int
	delay      time.Duration // delays requests and replies
	replyDelay time.Duration // delays only replies
	// delays requests and delivers them even if the sender has disconnected
	late          time.Duration
	losesRequests bool // drops a request and all later ones on its connection
	losesReplies  bool // drops a reply and all later ones on its connection
}

func (w *impairment) hits() bool { return w.oneIn > 0 && rand.IntN(w.oneIn) == 0 }

// A shim is a TCP proxy that applies its current impairment to the traffic.
type shim struct {
	*testenv.Shim
	impairment atomic.Pointer[impairment]
	holding    atomic.Int64 // number of delayed requests that have not been delivered yet
}

func (r *run) newShim(target string) (*shim, error) {
	s := &shim{Shim: testenv.NewShim(target)}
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
	time.Sleep(w.delay + w.replyDelay)
	return !w.losesReplies
}

// isRoleChange reports whether the request is a Sentinel's command to switch between master and
// replica. The shim never delays these commands, because a late role change would make Redis
// discard its data. The proxy's guarantees do not cover such a loss.
func isRoleChange(request []byte) bool { return bytes.Contains(request, []byte("SLAVEOF")) }
