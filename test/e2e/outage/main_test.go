// Package outage tests what an outage of the upstream costs: the probe, waiting new keys, and the
// proxy's own retry.
package outage

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const (
	operationHeader = "Idempotency-Operation"

	holdRoute      = harness.PaymentsRoute
	resendRoute    = `  - {name: payments, path: /pay, on_unknown_outcome: resend}`
	reconcileRoute = `  - {name: payments, path: /pay, methods: [POST], reference: {json: /ref}, on_unknown_outcome: reconcile,
      reconcile: {url: "/pay?ref={reference}", match: /ref, status: 201}}`

	// patient lets requests wait for as long as a test needs.
	patient = "5m"

	// healthPath lets no trial request through.
	healthPath = "health_path: /health"
)

// with adds settings to a route.
func with(route, settings string) string {
	return strings.Replace(route, "{name:", "{"+settings+", name:", 1)
}

// A service is a payments API behind a gateway. It deduplicates by operation ID, and finds payments
// by reference.
type service struct {
	*harness.Upstream
	*harness.ControlledProxy
	down atomic.Bool // the gateway answers everything with 502

	mu       sync.Mutex
	scripts  map[string][]harness.Handler // for the next attempts of each request body
	received map[string]int               // attempts that reached the gateway, by request body
	paid     map[string]bool              // by request body
}

var (
	badGateway  = harness.Text(502, "the gateway's page")
	serverError = harness.Text(500, "the database is down")
)

// start starts a service and a proxy that has seen one payment succeed, and has verified any
// health_path.
func start(t *testing.T, c harness.Config) *service {
	t.Helper()
	s := startUnused(t, c)
	s.Send(t, s.newPayment()).WantFresh(t, 201)
	if strings.Contains(c.Upstream, "health_path: /") {
		s.AwaitHealthPath(t)
	}
	return s
}

func startUnused(t *testing.T, c harness.Config) *service {
	t.Helper()
	s := &service{scripts: map[string][]harness.Handler{}, received: map[string]int{}, paid: map[string]bool{}}
	s.Upstream = harness.NewUpstream(t, s.handle)
	s.SetProbeHandler(func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		if s.down.Load() {
			badGateway(w, r)
		}
	})
	if c.UpstreamURL = s.URL; c.Store.Kind == "" {
		c.Store = harness.MemoryStore()
	}
	s.ControlledProxy = harness.StartWithControl(t, c)
	return s
}

// newPayment returns a request whose first attempts are answered by script.
func (s *service) newPayment(script ...harness.Handler) harness.Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	body := fmt.Sprintf(`{"ref":"order-%d"}`, len(s.scripts))
	s.scripts[body] = script
	return harness.Request{Key: harness.NewKey(), Body: body}
}

func (s *service) handle(w http.ResponseWriter, r *harness.UpstreamRequest) {
	s.mu.Lock()
	body, h := string(r.Body), s.pay
	s.received[body]++
	switch script := s.scripts[body]; {
	case s.down.Load():
		h = badGateway
	case r.Method == http.MethodGet:
		_, ref, _ := strings.Cut(r.Target, "=")
		h = harness.Text(404, "")
		if item := fmt.Sprintf(`{"ref":%q}`, ref); s.paid[item] {
			h = harness.Text(200, item)
		}
	case len(script) > 0:
		h, s.scripts[body] = script[0], script[1:]
	}
	s.mu.Unlock()
	h(w, r)
}

func (s *service) commit(r *harness.UpstreamRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.paid[string(r.Body)] = true
}

func (s *service) pay(w http.ResponseWriter, r *harness.UpstreamRequest) {
	s.commit(r)
	w.Header().Set(operationHeader, r.Header.Get(operationHeader))
	harness.Text(201, "paid")(w, r)
}

// commitThen returns a handler that commits the payment and then calls h.
func (s *service) commitThen(h harness.Handler) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		s.commit(r)
		h(w, r)
	}
}

// crash commits the payment and takes the service down.
func (s *service) crash(w http.ResponseWriter, r *harness.UpstreamRequest) {
	s.commit(r)
	s.down.Store(true)
	badGateway(w, r)
}

// wantAttempts checks how often req was forwarded.
func (s *service) wantAttempts(t *testing.T, req harness.Request, want int) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if got := s.received[req.Body]; got != want {
		t.Fatalf("the request was forwarded %d times, want %d", got, want)
	}
}

func (s *service) awaitDown(t *testing.T) {
	t.Helper()
	s.AwaitLog(t, "upstream is down")
}

// awaitCrash waits until the proxy has noticed the outage and stored the unknown outcome.
func (s *service) awaitCrash(t *testing.T) {
	t.Helper()
	s.awaitDown(t)
	harness.Eventually(t, "an unknown outcome", func() bool { return len(s.ListKeys(t, "state=unknown")) == 1 })
}

func (s *service) awaitWaiting(t *testing.T, n float64) {
	t.Helper()
	harness.Eventually(t, "the number of keys that wait for the upstream", func() bool { return s.Waiting(t, "upstream") == n })
}

// wantFirstError checks that res is the gateway's own 502.
func wantFirstError(t *testing.T, res *harness.Response) {
	t.Helper()
	if res.WantFresh(t, 502); string(res.Body) != "the gateway's page" || res.Get("Idempotency-Not-Forwarded") != "" {
		t.Fatalf("want the first attempt's response; the response:\n%s", res)
	}
}

// wantNoProbe checks that no probe has been sent. It first sends a new key, which would wait for a
// running probe.
func (s *service) wantNoProbe(t *testing.T, target string) {
	t.Helper()
	req := s.newPayment()
	req.Target = target
	s.Send(t, req)
	s.Stop()
	if n := len(s.Probes()); n > 0 {
		t.Errorf("got %d probes, want none", n)
	}
}

// wantNewKeyToWait checks that a new key waits until restore is called, and is then executed once.
func (s *service) wantNewKeyToWait(t *testing.T, req harness.Request, restore func()) {
	t.Helper()
	s.awaitDown(t)
	pending := s.SendAsync(req)
	s.awaitWaiting(t, 1)
	restore()
	pending.Wait(t).WantFresh(t, 201)
	s.wantAttempts(t, req, 1)
}

func (s *service) restart() { s.down.Store(false) }

// wantLogged stops the proxy and checks how often its log contains text.
func (s *service) wantLogged(t *testing.T, text string, want int) {
	t.Helper()
	s.Stop()
	if got := strings.Count(s.Log.String(), text); got != want {
		t.Errorf("the log contains %q %d times, want %d", text, got, want)
	}
}
