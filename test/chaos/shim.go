package main

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"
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

// A shim is a TCP proxy that does to connections what networks do.
type shim struct {
	addr       string
	listener   net.Listener
	target     string
	impairment atomic.Pointer[impairment]
	holding    atomic.Int64 // requests that are still to be delivered
	mu         sync.Mutex
	conns      map[net.Conn]bool
}

func (r *run) newShim(target string) (*shim, error) {
	s := &shim{addr: freeAddress(), target: target, conns: map[net.Conn]bool{}}
	s.impairment.Store(&impairment{})
	r.shims = append(r.shims, s)
	return s, s.open()
}

// open accepts connections.
func (s *shim) open() (err error) {
	if s.listener, err = net.Listen("tcp", s.addr); err == nil {
		go s.accept(s.listener)
	}
	return err
}

// close refuses connections, as the system does for a server that is not there.
func (s *shim) close() {
	if s.listener != nil {
		_ = s.listener.Close()
	}
}

// cut breaks every connection.
func (s *shim) cut() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		_ = c.Close()
	}
}

func (s *shim) accept(l net.Listener) {
	for {
		client, err := l.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("tcp", s.target)
		if err != nil {
			_ = client.Close()
			continue
		}
		s.mu.Lock()
		s.conns[client], s.conns[server] = true, true
		s.mu.Unlock()
		go func() {
			s.requests(server, client)
			s.drop(server) // not earlier: the last request may have been late
		}()
		go func() {
			s.replies(client, server)
			s.drop(client)
		}()
	}
}

func (s *shim) requests(server io.Writer, client io.Reader) {
	buf := make([]byte, 32<<10)
	for {
		n, err := client.Read(buf)
		if err != nil {
			return
		}
		if w := s.impairment.Load(); w.hits() && !ofSentinel(buf[:n]) {
			if w.losesRequests {
				_, _ = io.Copy(io.Discard, client)
				return
			}
			s.holding.Add(1)
			time.Sleep(w.delay + w.late)
			s.holding.Add(-1)
		}
		if _, err := server.Write(buf[:n]); err != nil {
			return
		}
	}
}

// ofSentinel reports whether a request is a Sentinel's order to change roles. If that came late, Redis would
// throw its data away, and nothing is promised then.
func ofSentinel(request []byte) bool { return bytes.Contains(request, []byte("SLAVEOF")) }

func (s *shim) replies(client io.Writer, server io.Reader) {
	buf := make([]byte, 32<<10)
	for {
		n, err := server.Read(buf)
		if err != nil {
			return
		}
		if w := s.impairment.Load(); w.hits() {
			if w.losesReplies {
				_, _ = io.Copy(io.Discard, server)
				return
			}
			time.Sleep(w.delay)
		}
		if _, err := client.Write(buf[:n]); err != nil {
			_, _ = io.Copy(io.Discard, server)
			return
		}
	}
}

func (s *shim) drop(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = c.Close()
	delete(s.conns, c)
}
