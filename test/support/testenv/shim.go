package testenv

import (
	"bytes"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	chunkSize   = 32 << 10 // maximum number of bytes that a Shim relays at a time
	maxCaptured = 64 << 10 // a Shim stops capturing data for Sent once it has this many bytes
)

// Shim is a TCP proxy that injects network faults. It doesn't parse any protocol: a
// request or reply is the data from one read. Its methods are safe for concurrent use.
type Shim struct {
	// OnRequest and OnReply, if set, are called before data is relayed, and may sleep to delay it.
	// If a callback returns false, the shim discards that data and all later data in the same
	// direction, but leaves the connection open. Set both fields before calling Listen.
	OnRequest, OnReply func(data []byte) bool

	addr string

	accepted, trips, lost, held atomic.Int64
	scriptDelay                 atomic.Int64 // a time.Duration
	replyDelay                  atomic.Int64 // a time.Duration
	holdLarge                   atomic.Bool

	mu      sync.Mutex
	resumed *sync.Cond
	target  string
	stop    func()            // closes the listener and waits for its accept loop
	conns   map[net.Conn]bool // open connections; false if silenced
	paused  bool
	loss    *loss
	sent    []byte
}

// A loss specifies which replies a Shim should drop.
type loss struct {
	matches   func(request []byte) bool
	remaining int
	stall     bool   // keep the connection open instead of closing it
	notify    func() // called for each dropped reply
}

// NewShim returns a shim that relays connections to target, which has the form host:port. Call
// Listen to start it. The shim uses a port from [FreePort], so other tests can't take the port
// after Refuse.
func NewShim(target string) *Shim {
	s := &Shim{addr: FreeAddr(), target: target, stop: func() {}, conns: map[net.Conn]bool{}}
	s.resumed = sync.NewCond(&s.mu)
	return s
}

// StartShim starts a shim in front of target and closes it when the test ends.
func StartShim(t testing.TB, target string) *Shim {
	t.Helper()
	s := NewShim(target)
	must(t, s.Listen())
	t.Cleanup(s.Close)
	return s
}

// Listen starts accepting connections. It also undoes Refuse.
func (s *Shim) Listen() error {
	l, err := Listen(s.Addr())
	if err != nil {
		return err
	}
	done := make(chan struct{})
	stop := func() {
		_ = l.Close()
		<-done
	}
	s.locked(func() { s.stop = stop })
	go func() {
		defer close(done)
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			s.accepted.Add(1)
			s.locked(func() { s.conns[client] = true })
			go s.serve(client)
		}
	}()
	return nil
}

// Addr returns the host:port that clients connect to.
func (s *Shim) Addr() string { return s.addr }

// Redirect sends new connections to another target. Open connections are unaffected.
func (s *Shim) Redirect(target string) { s.locked(func() { s.target = target }) }

// Refuse makes new connections fail with "connection refused". Open connections are unaffected.
// Refuse returns after the accept loop has ended, so a Cut that follows leaves no connection open.
func (s *Shim) Refuse() {
	var stop func()
	s.locked(func() { stop = s.stop })
	stop()
}

// Cut closes all open connections. Data that was waiting to be relayed is lost.
func (s *Shim) Cut() {
	s.locked(func() {
		for c := range s.conns {
			_ = c.Close()
		}
	})
}

// Silence makes the open connections drop all data without closing, as after a failover of a
// virtual IP address. New connections work.
func (s *Shim) Silence() {
	s.locked(func() {
		for c := range s.conns {
			s.conns[c] = false
		}
	})
}

// Close stops the shim and closes all connections.
func (s *Shim) Close() {
	s.Refuse()
	s.Cut()
	s.Resume()
}

// Pause stops relaying in both directions. New connections are still accepted.
func (s *Shim) Pause() { s.locked(func() { s.paused = true }) }

// Resume undoes Pause and delivers the data that arrived in the meantime.
func (s *Shim) Resume() {
	s.locked(func() { s.paused = false })
	s.resumed.Broadcast()
}

// LoseReplies drops the replies to the next n requests that contain text. The server
// executes each request, and the client sees its connection close.
func (s *Shim) LoseReplies(text string, n int) {
	matches := func(request []byte) bool { return bytes.Contains(request, []byte(text)) }
	s.locked(func() { s.loss = &loss{matches: matches, remaining: n, notify: func() {}} })
}

// LoseNextReply drops the reply to the next request that contains any of the given strings.
// Matching is case-insensitive, but the strings must be given in lowercase. The shim then closes
// the connection or, if stall is true, leaves it open without sending anything. The returned
// channel is closed once the reply has been dropped.
func (s *Shim) LoseNextReply(stall bool, texts ...string) <-chan struct{} {
	return s.LoseNextReplyFunc(stall, func(request []byte) bool {
		request = bytes.ToLower(request)
		return slices.ContainsFunc(texts, func(text string) bool { return bytes.Contains(request, []byte(text)) })
	})
}

// LoseNextReplyFunc is like LoseNextReply, but selects the request with a function.
func (s *Shim) LoseNextReplyFunc(stall bool, matches func(request []byte) bool) <-chan struct{} {
	done := make(chan struct{})
	s.locked(func() { s.loss = &loss{matches: matches, remaining: 1, stall: stall, notify: func() { close(done) }} })
	return done
}

// DelayScripts delays each Redis EVALSHA request by d.
func (s *Shim) DelayScripts(d time.Duration) { s.scriptDelay.Store(int64(d)) }

// DelayReplies delays each reply by d. The server still executes requests immediately.
func (s *Shim) DelayReplies(d time.Duration) { s.replyDelay.Store(int64(d)) }

// HoldLarge stalls replies of 32 KiB or more. The returned function restores normal relaying and
// closes all connections.
func (s *Shim) HoldLarge() (release func()) {
	s.holdLarge.Store(true)
	return func() {
		s.holdLarge.Store(false)
		s.Cut()
	}
}

// Held returns the number of replies that HoldLarge has stalled.
func (s *Shim) Held() int { return int(s.held.Load()) }

// Lost returns the number of replies that LoseReplies and LoseNextReply have dropped.
func (s *Shim) Lost() int { return int(s.lost.Load()) }

// Accepted returns the number of connections accepted so far.
func (s *Shim) Accepted() int { return int(s.accepted.Load()) }

// Trips returns the number of requests so far. Pipelined commands count as one request
// if they fit in one read (32 KiB).
func (s *Shim) Trips() int { return int(s.trips.Load()) }

// Sent returns approximately the first 64 KiB of data sent by clients.
func (s *Shim) Sent() (data []byte) {
	s.locked(func() { data = bytes.Clone(s.sent) })
	return data
}

func (s *Shim) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *Shim) serve(client net.Conn) {
	defer s.closeConn(client)
	var target string
	s.locked(func() { target = s.target })
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	s.locked(func() { s.conns[server] = true })
	var pending atomic.Pointer[loss] // set if the next reply is to be dropped
	go func() {
		// Only this goroutine closes server, so that a delayed request is delivered even
		// after its client has disconnected.
		defer s.closeConn(server)
		s.relayRequests(server, client, &pending)
	}()
	s.relayReplies(client, server, &pending)
}

func (s *Shim) relayRequests(server, client net.Conn, pending *atomic.Pointer[loss]) {
	buf := make([]byte, chunkSize)
	for {
		request, err := s.read(client, buf)
		if err != nil {
			return
		}
		if l := s.observe(request); l != nil {
			pending.Store(l)
		}
		if d := s.scriptDelay.Load(); d > 0 && bytes.Contains(request, []byte("evalsha")) {
			time.Sleep(time.Duration(d))
		}
		if s.OnRequest != nil && !s.OnRequest(request) {
			_, _ = io.Copy(io.Discard, client)
			return
		}
		if _, err := server.Write(request); err != nil {
			return
		}
	}
}

func (s *Shim) relayReplies(client, server net.Conn, pending *atomic.Pointer[loss]) {
	buf := make([]byte, chunkSize)
	for {
		reply, err := s.read(server, buf)
		if err != nil {
			return
		}
		if l := pending.Load(); l != nil {
			s.lost.Add(1)
			l.notify()
			if !l.stall {
				return
			}
			break
		}
		if s.holdLarge.Load() && len(reply) == chunkSize {
			s.held.Add(1)
			break
		}
		time.Sleep(time.Duration(s.replyDelay.Load()))
		if s.OnReply != nil && !s.OnReply(reply) {
			break
		}
		if _, err := client.Write(reply); err != nil {
			break
		}
	}
	_, _ = io.Copy(io.Discard, server)
}

// read reads from conn. If the shim is paused, read doesn't return until the shim resumes.
func (s *Shim) read(conn net.Conn, buf []byte) ([]byte, error) {
	for {
		n, err := conn.Read(buf)
		var silenced bool
		s.locked(func() {
			for s.paused {
				s.resumed.Wait()
			}
			relays, open := s.conns[conn]
			silenced = open && !relays
		})
		if !silenced || err != nil {
			return buf[:n], err
		}
	}
}

// observe counts a request and captures it for Sent. If the reply is to be dropped, observe returns
// the matching loss. Otherwise, it returns nil.
func (s *Shim) observe(request []byte) *loss {
	s.trips.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.sent) < maxCaptured {
		s.sent = append(s.sent, request...)
	}
	if s.loss == nil || s.loss.remaining == 0 || !s.loss.matches(request) {
		return nil
	}
	s.loss.remaining--
	return s.loss
}

func (s *Shim) closeConn(conn net.Conn) {
	_ = conn.Close()
	s.locked(func() { delete(s.conns, conn) })
}
