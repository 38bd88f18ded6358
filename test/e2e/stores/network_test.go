package stores

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/support/testenv"
)

// clientHost is where the connections of the proxy come from.
const clientHost = "127.0.0.1"

// A network relays the connections among Redis servers, Sentinels, and the proxy. Each server
// connects from a loopback address of its own, so that a partition can hold back all traffic
// between two sides, as a router that drops packets would.
type network struct {
	t             *testing.T
	mu            sync.Mutex
	moved         *sync.Cond
	hosts         int
	apart         map[string]bool // the hosts on the other side of the partition
	sparesClients bool            // the proxy reaches both sides
}

// A node is a server on a network. The test itself reaches it directly, without TLS.
type node struct {
	*testenv.RedisServer
	host   string
	public string // the address of its relay, which it announces
	target string // the address that the relay connects to
	// visits counts the connections from the proxy that have ended.
	visits atomic.Int64
}

func newNetwork(t *testing.T) *network {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Skipf("the system has only one loopback address: %v", err)
	}
	l.Close()
	n := &network{t: t, apart: map[string]bool{}}
	n.moved = sync.NewCond(&n.mu)
	t.Cleanup(func() { n.separate() })
	return n
}

// separate cuts the given hosts off from all others. Without hosts, it heals the partition.
func (n *network) separate(hosts ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.apart)
	for _, host := range hosts {
		n.apart[host] = true
	}
	n.moved.Broadcast()
}

// spareClients lets the proxy reach both sides of a partition.
func (n *network) spareClients() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sparesClients = true
}

func (n *network) awaitPath(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for n.apart[from] != n.apart[to] && (from != clientHost || !n.sparesClients) {
		n.moved.Wait()
	}
}

// reaches reports whether the proxy is on the same side as the given node.
func (n *network) reaches(to *node) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.apart[clientHost] == n.apart[to.host]
}

// listen returns an address that leads to the given nodes in turn, like a Kubernetes Service.
func (n *network) listen(nodes ...*node) string {
	n.t.Helper()
	l, err := testenv.Listen(testenv.FreeAddr())
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { l.Close() })
	go func() {
		for i := 0; ; i++ {
			client, err := l.Accept()
			if err != nil {
				return
			}
			go n.relay(client, nodes[i%len(nodes)])
		}
	}()
	return l.Addr().String()
}

func (n *network) relay(client net.Conn, to *node) {
	from, _, _ := net.SplitHostPort(client.RemoteAddr().String())
	n.awaitPath(from, to.host)
	server, err := net.Dial("tcp", to.target)
	if err != nil {
		client.Close()
		return
	}
	forward := func(dst, src net.Conn) {
		defer dst.Close()
		buf := make([]byte, 16<<10)
		for {
			size, err := src.Read(buf)
			n.awaitPath(from, to.host)
			if _, writeErr := dst.Write(buf[:size]); err != nil || writeErr != nil {
				return
			}
		}
	}
	go forward(server, client)
	forward(client, server)
	if from == clientHost {
		to.visits.Add(1)
	}
}
