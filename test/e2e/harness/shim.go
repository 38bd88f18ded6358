package harness

import (
	"bytes"
	"net"
	"sync"
	"testing"
)

// A Shim is the way from proxies to their store. Unlike a link it looks at what passes: it can
// lose the reply to a command that was applied, and lead elsewhere.
type Shim struct {
	Addr string

	Mu     sync.Mutex
	open   *sync.Cond
	target string
	held   bool // nothing passes, in either direction
	losing *loss
	conns  map[net.Conn]bool

	Accepted int    // connections
	Sent     []byte // by clients
}

// A loss is a reply that is to get lost, once.
type loss struct {
	stall bool // the connection stays, silent; otherwise it ends
	once  sync.Once
	done  chan struct{}
}

func (l *loss) happened() { l.once.Do(func() { close(l.done) }) }

func NewShim(t *testing.T, target string) *Shim {
	t.Helper()
	l := Listen(t)
	s := &Shim{Addr: l.Addr().String(), target: target, conns: map[net.Conn]bool{}}
	s.open = sync.NewCond(&s.Mu)
	t.Cleanup(func() {
		l.Close()
		s.Resume()
		s.Cut()
	})
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go s.carry(conn)
		}
	}()
	return s
}

func (s *Shim) carry(client net.Conn) {
	s.Mu.Lock()
	target := s.target
	s.Accepted++
	s.Mu.Unlock()
	server, err := net.Dial("tcp", target)
	if err != nil {
		client.Close()
		return
	}
	s.Mu.Lock()
	s.conns[client], s.conns[server] = true, true
	s.Mu.Unlock()
	c := &crossing{shim: s, client: client, server: server}
	go c.forth()
	c.back()
}

// A crossing is one connection through a shim.
type crossing struct {
	shim           *Shim
	client, server net.Conn

	mu     sync.Mutex
	doomed *loss // the next reply gets lost
}

func (c *crossing) forth() {
	defer c.end()
	buf := make([]byte, 64<<10)
	for {
		n, err := c.client.Read(buf)
		if l := c.shim.pass(buf[:n]); l != nil {
			c.mu.Lock()
			c.doomed = l
			c.mu.Unlock()
		}
		if _, werr := c.server.Write(buf[:n]); werr != nil || err != nil {
			return
		}
	}
}

func (c *crossing) back() {
	defer c.end()
	buf := make([]byte, 64<<10)
	for {
		n, err := c.server.Read(buf)
		c.shim.wait()
		c.mu.Lock()
		doomed := c.doomed
		c.mu.Unlock()
		if doomed != nil && n > 0 {
			doomed.happened()
			if !doomed.stall {
				return
			}
			continue
		}
		if _, werr := c.client.Write(buf[:n]); werr != nil || err != nil {
			return
		}
	}
}

func (c *crossing) end() {
	c.client.Close()
	c.server.Close()
	c.shim.Mu.Lock()
	defer c.shim.Mu.Unlock()
	delete(c.shim.conns, c.client)
	delete(c.shim.conns, c.server)
}

// pass waits until something may pass, and says whether the reply to it is to get lost.
func (s *Shim) pass(request []byte) *loss {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for s.held {
		s.open.Wait()
	}
	if len(s.Sent) < 1<<16 {
		s.Sent = append(s.Sent, request...)
	}
	l := s.losing
	request = bytes.ToLower(request)
	if l == nil || !bytes.Contains(request, []byte("evalsha")) && !bytes.Contains(request, []byte("with changed as")) {
		return nil
	}
	s.losing = nil
	return l
}

func (s *Shim) wait() {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for s.held {
		s.open.Wait()
	}
}

// DropNextReply lets the reply to the next Swap get lost, after it was applied: with the connection, or,
// if it stalls, in silence. The channel says when that has happened.
func (s *Shim) DropNextReply(stall bool) <-chan struct{} {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.losing = &loss{stall: stall, done: make(chan struct{})}
	return s.losing.done
}

// Hold lets nothing pass any more; connections are still accepted.
func (s *Shim) Hold() {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.held = true
}

// Resume lets everything pass, also what came while nothing did.
func (s *Shim) Resume() {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.held = false
	s.open.Broadcast()
}

// Cut ends all connections. What was held back on them is lost.
func (s *Shim) Cut() {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	for c := range s.conns {
		c.Close()
	}
}

// Redirect leads new connections to another server. Those that are open stay.
func (s *Shim) Redirect(target string) {
	s.Mu.Lock()
	defer s.Mu.Unlock()
	s.target = target
}

// Between the proxy and its store everything may get lost or come late: a command, or the
// reply to one that was applied.

// StartWithShim starts two proxies on one store, the first by way of a shim and with more settings
// of the store, with a request behind them: the scripts are known to Redis then.
func StartWithShim(t *testing.T, s Store, conf Config, more ...string) (k *Shim, p, direct *Proxy) {
	t.Helper()
	k = NewShim(t, s.Addr)
	conf.Store = s.Via(k.Addr, StoreTimeout, more...)
	p = Start(t, conf)
	conf.Store = s
	direct = Start(t, conf)
	return k, p, direct
}
