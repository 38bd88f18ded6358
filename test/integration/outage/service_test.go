package outage

import (
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/support/testenv"
)

// A service is a restartable server that runs one handler for every method and path, and records
// each execution.
type service struct {
	addr   string
	status func(item string) int
	server *http.Server

	unready atomic.Int64 // if not 0, every request gets this status and is not executed

	mu    sync.Mutex
	items map[string]int // executions by item; probes have the empty item
}

func startService(t *testing.T, status func(item string) int) *service {
	t.Helper()
	s := &service{addr: testenv.FreeAddr(), status: status, items: map[string]int{}}
	s.start(t)
	t.Cleanup(s.stop)
	return s
}

func created(string) int { return http.StatusCreated }

func (s *service) start(t *testing.T) {
	t.Helper()
	l, err := testenv.Listen(s.addr)
	if err != nil {
		t.Fatal(err)
	}
	s.server = &http.Server{Handler: s}
	go s.server.Serve(l)
}

func (s *service) stop() { s.server.Close() }

func (s *service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if status := s.unready.Load(); status != 0 {
		w.WriteHeader(int(status))
		return
	}
	item := r.FormValue("item")
	s.mu.Lock()
	defer s.mu.Unlock()
	s.items[item]++
	w.WriteHeader(s.status(item))
}

func (s *service) executions(item string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.items[item]
}
