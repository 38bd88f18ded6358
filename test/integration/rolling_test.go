package integration

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// Replicas are restarted one after the other while clients go on. Nobody may notice: no
// request fails, each key is executed once. docs/deploying.md tells what that takes: an
// entry that asks /readyz, and a drain_delay longer than it needs to believe the response.

// A load is fifty clients, each of which sends one request after the other, and each
// request twice. Half of them keep their connection.
type load struct {
	t       *testing.T
	addr    string
	request func(key string) harness.Request
	stop    chan struct{}
	clients sync.WaitGroup
	keys    atomic.Int64 // that were sent, and got what they should

	mu     sync.Mutex
	failed []string
}

const loadClients = 50

func startLoad(t *testing.T, addr string, of func(key string) harness.Request) *load {
	t.Helper()
	l := &load{t: t, addr: addr, request: of, stop: make(chan struct{})}
	for i := range loadClients {
		l.clients.Go(func() { l.call(i%2 == 0) })
	}
	t.Cleanup(func() { l.end() })
	return l
}

// call is the life of one client: at most four keys a second, so that fifty of them load
// a machine and don't drown it.
func (l *load) call(keep bool) {
	pace := time.NewTicker(250 * time.Millisecond)
	defer pace.Stop()
	send := harness.RoundTrip
	if keep {
		send = new(kept).exchange
	}
	for n := 0; ; n++ {
		select {
		case <-l.stop:
			return
		case <-pace.C:
		}
		req := l.request(harness.NewKey())
		if n%10 == 9 {
			req.Target += "?slow=1s" // runs while its proxy is asked to stop
		}
		if err := twiceBy(send, l.addr, req); err != nil {
			l.mu.Lock()
			l.failed = append(l.failed, err.Error())
			l.mu.Unlock()
			continue
		}
		l.keys.Add(1)
	}
}

// twiceBy sends a request that is executed, and its retry, which is replayed.
func twiceBy(send func(string, harness.Request) (*harness.Response, error), addr string, req harness.Request) error {
	first, err := send(addr, req)
	if err != nil {
		return err
	}
	if first.Status != 201 || first.Get(harness.ReplayHeader) != "" {
		return fmt.Errorf("want a fresh 201: %s", first)
	}
	again, err := send(addr, req)
	if err != nil {
		return fmt.Errorf("retry: %w", err)
	}
	if again.Status != 201 || again.Get(harness.ReplayHeader) != "true" || !bytes.Equal(again.Body, first.Body) {
		return fmt.Errorf("want the replay of %s: %s", first.Body, again)
	}
	return nil
}

// A kept is a connection that is used as long as it lasts, as the response's header says.
type kept struct{ c *harness.Conn }

func (k *kept) exchange(addr string, req harness.Request) (*harness.Response, error) {
	if k.c == nil {
		c, err := harness.Dial(addr)
		if err != nil {
			return nil, err
		}
		k.c = c
	}
	_ = k.c.SetDeadline(time.Now().Add(harness.Timeout))
	_, err := k.c.Write(req.Bytes())
	var res *harness.Response
	if err == nil {
		res, err = k.c.Reader.ReadResponse(req)
	}
	if err != nil || strings.EqualFold(res.Get("Connection"), "close") {
		k.c.Close()
		k.c = nil
	}
	return res, err
}

// more waits until some more keys were executed and replayed.
func (l *load) more(n int64) {
	l.t.Helper()
	want := l.keys.Load() + n
	harness.Eventually(l.t, fmt.Sprintf("%d more keys", n), func() bool { return l.keys.Load() >= want || l.failures() > 0 })
}

func (l *load) failures() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.failed)
}

// end stops the clients, and returns how many keys they sent.
func (l *load) end() int {
	l.t.Helper()
	select {
	case <-l.stop:
		return int(l.keys.Load())
	default:
		close(l.stop)
	}
	l.clients.Wait()
	if n := len(l.failed); n > 0 {
		l.t.Errorf("%d of %d keys failed, such as:\n%s", n, int(l.keys.Load())+n, strings.Join(l.failed[:min(n, 3)], "\n"))
	}
	return int(l.keys.Load())
}

func TestComposeRollingRestart(t *testing.T) {
	t.Parallel()
	c := compose(t)
	l := startLoad(t, c.entry.addr, pay)
	l.more(200)
	for i, p := range c.proxies {
		p.Stop()
		l.more(50) // by the other one alone
		c.again(i)
		harness.Eventually(t, "in use again", func() bool { return strings.Contains(p.Log.String(), `"payments"`) })
		l.more(50)
	}
	keys := l.end()
	c.charged(keys)
	t.Logf("%d keys, each sent twice, none failed", keys)
}
