package lifecycle

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stripe/stripe-go/v82"
	"github.com/stripe/stripe-go/v82/paymentintent"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/testenv"
)

// These tests drive the official Go client of a payments API, with its own retries and
// idempotency keys, through the proxy. What counts is the ledger of the service behind
// it: money moves once, and the client gets the response.

// A ledger is a payments API. What it did can be counted.
type ledger struct {
	mu       sync.Mutex
	payments []string // what each was for
}

// pay executes a payment and responds as the API does.
func (l *ledger) pay(w http.ResponseWriter, r *harness.UpstreamRequest) {
	form, err := url.ParseQuery(string(r.Body))
	if err != nil {
		panic(err)
	}
	l.mu.Lock()
	l.payments = append(l.payments, form.Get("description"))
	n := len(l.payments)
	l.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Request-Id", fmt.Sprintf("req_%d", n))
	fmt.Fprintf(w, `{"id":"pi_%d","object":"payment_intent","amount":%s,"currency":"eur","description":%q,"status":"succeeded"}`,
		n, form.Get("amount"), form.Get("description"))
}

// envelope responds with an error as the API writes them.
func envelope(status int, kind, code string) harness.Handler {
	return func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", "application/json")
		harness.Text(status, fmt.Sprintf(`{"error":{"type":%q,"code":%q,"message":"not now"}}`, kind, code))(w, r)
	}
}

// paid checks how often a payment was executed.
func (l *ledger) paid(t *testing.T, what string, want int) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if got := len(slices.DeleteFunc(slices.Clone(l.payments), func(p string) bool { return p != what })); got != want {
		t.Errorf("%s: paid %d times, want %d", what, got, want)
	}
}

// A shopper is a stripe-go client.
type shopper struct {
	client paymentintent.Client

	mu       sync.Mutex
	statuses []int // of the responses that came, retries included; 0 for none
	each     func(status int)
}

// RoundTrip notes what comes back.
func (s *shopper) RoundTrip(r *http.Request) (*http.Response, error) {
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	status := 0
	if err == nil {
		status = res.StatusCode
	}
	s.mu.Lock()
	s.statuses = append(s.statuses, status)
	s.mu.Unlock()
	if s.each != nil {
		s.each(status)
	}
	return res, err
}

func (s *shopper) got() []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.statuses)
}

// newShopper is a client that talks to addr and retries by itself. each sees the status
// of every response before the client does.
func newShopper(addr string, timeout time.Duration, each func(status int)) *shopper {
	s := &shopper{each: each}
	s.client = paymentintent.Client{Key: harness.APIKey, B: stripe.GetBackendWithConfig(stripe.APIBackend, &stripe.BackendConfig{
		URL:               stripe.String("http://" + addr),
		HTTPClient:        &http.Client{Transport: s, Timeout: timeout},
		MaxNetworkRetries: stripe.Int64(8),
		EnableTelemetry:   stripe.Bool(false),
		LeveledLogger:     &stripe.LeveledLogger{Level: stripe.LevelNull},
	})}
	return s
}

// buy pays 4200 for something. Without a key the client makes one.
func (s *shopper) buy(what, key string) (*stripe.PaymentIntent, error) {
	params := &stripe.PaymentIntentParams{Amount: stripe.Int64(4200), Currency: stripe.String("eur"), Description: stripe.String(what)}
	if key != "" {
		params.SetIdempotencyKey(key)
	}
	return s.client.New(params)
}

// bought checks that a purchase succeeded, and has this ID.
func bought(t *testing.T, p *stripe.PaymentIntent, err error, id string) {
	t.Helper()
	switch {
	case err != nil:
		t.Errorf("the client got the error %v, want %s", err, id)
	case p.ID != id || p.Amount != 4200 || p.Status != stripe.PaymentIntentStatusSucceeded:
		t.Errorf("the client got %s of %d, %s; want %s", p.ID, p.Amount, p.Status, id)
	}
}

const stripeRoutes = `
  - {name: payments, path: "/v1/payment_intents"}
  - {name: others, path: "/v1/{rest...}", missing_header: pass-through}`

func TestStripeAnOrdinaryPayment(t *testing.T) {
	t.Parallel()
	l := &ledger{}
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), l.pay, stripeRoutes)
	c := newShopper(p.Addr, harness.Timeout, nil)
	payment, err := c.buy("a book", "")
	bought(t, payment, err, "pi_1")
	payment, err = c.buy("a book", "") // another key of its own: another book
	bought(t, payment, err, "pi_2")
	k := harness.NewKey()
	payment, err = c.buy("a pen", k)
	bought(t, payment, err, "pi_3")
	payment, err = c.buy("a pen", k)
	bought(t, payment, err, "pi_3")
	if err == nil && payment.LastResponse.Header.Get(harness.ReplayHeader) != "true" {
		t.Error("the client can't see that it got a replay")
	}
	up.WantExecutions(t, 3)
}

// A second client meets a key in flight. It retries by itself and ends with the replay.
func TestStripeMeetsAKeyInFlight(t *testing.T) {
	t.Parallel()
	l, g := &ledger{}, harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, l.pay), stripeRoutes)
	k := harness.NewKey()
	first := make(chan error, 1)
	go func() {
		payment, err := newShopper(p.Addr, harness.Timeout, nil).buy("a book", k)
		if err == nil && payment.ID != "pi_1" {
			err = errors.New(payment.ID)
		}
		first <- err
	}()
	g.AwaitArrival(t)
	second := newShopper(p.Addr, harness.Timeout, func(status int) {
		if status == 409 {
			g.Open()
		}
	})
	payment, err := second.buy("a book", k)
	bought(t, payment, err, "pi_1")
	if err == nil && payment.LastResponse.Header.Get(harness.ReplayHeader) != "true" {
		t.Error("it ended without the replay")
	}
	if got := second.got(); got[0] != 409 || got[len(got)-1] != 200 {
		t.Errorf("the second client got %v, want 409s and 200", got)
	}
	if err := harness.Receive(t, "end of the first client", first); err != nil {
		t.Error(err)
	}
	l.paid(t, "a book", 1)
	up.WantExecutions(t, 1)
}

// The network between client and proxy loses the response of a payment that was made.
func TestStripeLosesTheResponse(t *testing.T) {
	t.Parallel()
	l := &ledger{}
	var k *testenv.Shim
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		k.Pause()
		l.pay(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: stripeRoutes})
	k = testenv.StartShim(t, p.Addr)
	c := newShopper(k.Addr(), harness.Timeout, nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		payment, err := c.buy("a book", "")
		bought(t, payment, err, "pi_1")
	}()
	harness.Eventually(t, "executed", func() bool {
		return p.Metric(t, `idemproxy_requests_total{outcome="executed",route="payments"}`) == 1
	})
	k.Cut()
	k.Resume()
	harness.Receive(t, "end of the client", done)
	if statuses := c.got(); statuses[0] != 0 || len(statuses) < 2 {
		t.Errorf("the client got %v, want nothing, then the response", statuses)
	}
	l.paid(t, "a book", 1)
	up.WantExecutions(t, 1)
}

// The service drops the connection after it acted, and nobody knows that it did. By
// default the client gets an error, and money moves once.
func TestStripeAndAServiceThatActsAndDrops(t *testing.T) {
	t.Parallel()
	l := &ledger{}
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		l.pay(discard{http.Header{}}, r)
		harness.DropConnection()(w, r)
	})
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: stripeRoutes})
	c := newShopper(p.Addr, harness.Timeout, nil)
	c.client.B.SetMaxNetworkRetries(2)
	_, err := c.buy("a book", "")
	if err == nil || !strings.Contains(fmt.Sprint(err), "outcome_unknown") && !strings.Contains(fmt.Sprint(err), "cannot unmarshal") {
		t.Errorf("the client got %v", err)
	}
	if got := c.got(); !slices.Equal(got, []int{502, 409, 409}) {
		t.Errorf("the client got %v", got)
	}
	l.paid(t, "a book", 1)
	up.WantExecutions(t, 1)
}

type discard struct{ header http.Header }

func (d discard) Header() http.Header         { return d.header }
func (d discard) Write(b []byte) (int, error) { return len(b), nil }
func (d discard) WriteHeader(int)             {}

// Many clients at two replicas, with every trouble that leaves the outcome known: each
// payment is made once, and each client gets its response.
func TestStripeManyClientsManyTroubles(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		l := &ledger{}
		var mu sync.Mutex
		tries := map[string]int{}
		up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
			form, _ := url.ParseQuery(string(r.Body))
			what := form.Get("description")
			mu.Lock()
			tries[what]++
			try := tries[what]
			mu.Unlock()
			switch trouble, _, _ := strings.Cut(what, " "); {
			case trouble == "locked" && try == 1:
				envelope(429, "invalid_request_error", "lock_timeout")(w, r)
			case trouble == "unavailable" && try < 3:
				harness.Text(503, "restarting")(w, r)
			default:
				l.pay(w, r)
			}
		})
		s := harness.Config{Store: shared, UpstreamURL: up.URL, Defaults: "release_statuses: [401, 429, 503]", Routes: stripeRoutes}
		replicas := []*harness.Proxy{harness.Start(t, s), harness.Start(t, s)}
		var all sync.WaitGroup
		for i := range 24 {
			trouble := []string{"ordinary", "locked", "unavailable"}[i%3]
			what, key := fmt.Sprintf("%s %d", trouble, i), harness.NewKey()
			for _, p := range replicas { // both of a client's processes send it
				all.Go(func() {
					payment, err := newShopper(p.Addr, harness.Timeout, nil).buy(what, key)
					if err != nil || payment.Description != what {
						t.Errorf("%s: the client got %v, %v", what, payment, err)
					}
				})
			}
		}
		all.Wait()
		for i := range 24 {
			l.paid(t, fmt.Sprintf("%s %d", []string{"ordinary", "locked", "unavailable"}[i%3], i), 1)
		}
	})
}
