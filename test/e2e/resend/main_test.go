// Package resend tests on_unknown_outcome: resend, and the operation ID that it relies on.
package resend

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const operationHeader = "Idempotency-Operation"

// route returns a resending route with additional settings.
func route(settings ...string) string {
	return fmt.Sprintf("  - {name: payments, path: /pay, on_unknown_outcome: resend, unknown_statuses: [500, 502, 503, 504], %s}", strings.Join(settings, ", "))
}

// A service deduplicates by operation ID. A request whose body begins with "poor" is declined.
type service struct {
	*harness.Upstream

	mu      sync.Mutex
	results map[string]result // by operation ID
	effects map[string]int    // by request body
}

type result struct {
	request, response string
	status            int
}

func newService(t *testing.T) *service {
	s := &service{results: map[string]result{}, effects: map[string]int{}}
	s.Upstream = harness.NewUpstream(t, s.pay)
	return s
}

// start starts a service and a proxy that has seen it repeat an operation ID.
func start(t *testing.T, store harness.Store, routes string) (*service, *harness.Proxy) {
	t.Helper()
	s := newService(t)
	p := s.startProxy(t, store, routes)
	p.Send(t, newPayment()).WantFresh(t, 201)
	return s, p
}

func (s *service) startProxy(t *testing.T, store harness.Store, routes string) *harness.Proxy {
	t.Helper()
	return harness.Start(t, harness.Config{Store: store, UpstreamURL: s.URL, Routes: routes})
}

func newPayment() harness.Request {
	return harness.Request{Key: harness.NewKey(), Body: harness.Unique("payment")}
}

func (s *service) commit(r *harness.UpstreamRequest) result {
	s.mu.Lock()
	defer s.mu.Unlock()
	id, body := r.Header.Get(operationHeader), string(r.Body)
	stored, known := s.results[id]
	if !known {
		stored = result{body, fmt.Sprintf("charge %d", r.Seq), 201}
		if strings.HasPrefix(body, "poor") {
			stored.status = 402
		} else {
			s.effects[body]++
		}
		s.results[id] = stored
	}
	return stored
}

func (s *service) pay(w http.ResponseWriter, r *harness.UpstreamRequest) {
	stored := s.commit(r)
	if stored.request != string(r.Body) {
		w.WriteHeader(422)
		return
	}
	w.Header().Set(operationHeader, r.Header.Get(operationHeader))
	harness.Text(stored.status, stored.response)(w, r)
}

// old returns the handler of an old version of the service, which ignores the ID.
func (s *service) old(then harness.Handler) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		s.mu.Lock()
		s.effects[string(r.Body)]++
		s.mu.Unlock()
		then(w, r)
	}
}

// sendWith sends req while the service is replaced by h.
func (s *service) sendWith(t *testing.T, p *harness.Proxy, req harness.Request, h harness.Handler) *harness.Response {
	t.Helper()
	s.SetHandler(h)
	defer s.SetHandler(s.pay)
	return p.Send(t, req)
}

// loseResponse sends req, which the service commits without a complete response. The retry is left
// to the client.
func (s *service) loseResponse(t *testing.T, p *harness.Proxy, req harness.Request) harness.Request {
	t.Helper()
	return s.commitAndFail(t, p, req, harness.TruncateResponse())
}

// dropResponse is like loseResponse, but the proxy would retry a first attempt itself if it had
// evidence.
func (s *service) dropResponse(t *testing.T, p *harness.Proxy, req harness.Request) harness.Request {
	t.Helper()
	return s.commitAndFail(t, p, req, harness.DropConnection())
}

func (s *service) commitAndFail(t *testing.T, p *harness.Proxy, req harness.Request, fail harness.Handler) harness.Request {
	t.Helper()
	s.sendWith(t, p, req, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		s.commit(r)
		fail(w, r)
	}).WantRejected(t, 502, "upstream_failed")
	return req
}

// want checks how often req reached the service, and how often it took effect.
func (s *service) want(t *testing.T, req harness.Request, attempts, effects int) {
	t.Helper()
	s.WantBodyExecutions(t, req.Body, attempts)
	s.mu.Lock()
	defer s.mu.Unlock()
	if got := s.effects[req.Body]; got != effects {
		t.Errorf("the request took effect %d times, want %d", got, effects)
	}
}

// wantUnknown checks that res reports an unknown outcome, and whether it asks the client to retry.
func wantUnknown(t *testing.T, res *harness.Response, retry bool) {
	t.Helper()
	if retry {
		wantUnknownWithStatus(t, res, 503, true)
	} else {
		wantUnknownWithStatus(t, res, 409, false)
	}
}

// wantAnotherRequestUnknown checks that res reports the unknown outcome of a request with another
// fingerprint, which can still be resent.
func wantAnotherRequestUnknown(t *testing.T, res *harness.Response) {
	t.Helper()
	wantUnknownWithStatus(t, res, 409, true)
}

func wantUnknownWithStatus(t *testing.T, res *harness.Response, status int, retry bool) {
	t.Helper()
	if res.Status != status || harness.ParseProblem(res).Code != "outcome_unknown" || res.Get("X-Should-Retry") != fmt.Sprint(retry) || (res.Get("Retry-After") != "") != retry {
		t.Errorf("want %d outcome_unknown with X-Should-Retry: %v; the response:\n%s", status, retry, res)
	}
}

func redirect(status int, location string) harness.Handler {
	return func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Location", location)
		w.WriteHeader(status)
	}
}

// withID returns a handler that repeats the operation ID.
func withID(h harness.Handler) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set(operationHeader, r.Header.Get(operationHeader))
		h(w, r)
	}
}
