package operations

import (
	"context"
	"errors"
	"flag"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stripe/stripe-go/v87"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// The default outlasts stripe-go's two retries.
var changePause = flag.Duration("change-pause", 3*time.Second, "length of the pause in TestChangingKeysUnderLoad; 0 measures a plain restart")

const stripeRoute = `  - {name: payments, path: /v1/payments}`

// TestChangingKeysUnderLoad follows docs/operations/upgrades.md while stripe-go retries lost
// responses and timeouts. Run it with -v to see the cost.
func TestChangingKeysUnderLoad(t *testing.T) {
	parallelOnLinux(t)
	t.Run("file store to Redis", func(t *testing.T) {
		changeUnderLoad(t, harness.RedisStore(t), stripeRoute)
	})
	t.Run("new identity", func(t *testing.T) {
		changeUnderLoad(t, harness.FileStore(), `  - {name: payments, path: /v1/payments, identity_header: X-Account, version: "2"}`)
	})
}

// changeUnderLoad restarts an instance that uses the file store with the given store and routes.
func changeUnderLoad(t *testing.T, store harness.Store, routes string) {
	t.Helper()
	l := &paymentLoad{executions: map[int]int{}, results: map[int]error{}}
	up := harness.NewUpstream(t, l.execute)
	p := harness.Start(t, harness.Config{Store: harness.FileStore(), UpstreamURL: up.URL, Routes: stripeRoute, Log: "level: warn"})
	stop := l.start(t, p.Addr)
	l.awaitPayments(t, 200)

	if *changePause > 0 {
		startPause(t, p)
		time.Sleep(*changePause)
		harness.Eventually(t, "the retries to end", l.retriesEnded) // they can take longer on a busy machine
	}
	executed := len(up.Requests())
	stopped := time.Now()
	p.Stop()
	if *changePause > 0 {
		up.WantExecutions(t, executed) // the shutdown must not forward the waiting requests
	}
	// A running instance would reload the file, so replace it only now.
	p.Reconfigure(t, harness.Config{Store: store, UpstreamURL: up.URL, Routes: routes, Log: "level: warn"})
	p.Relaunch()
	restart := time.Since(stopped)
	l.awaitPayments(t, 200)
	stop()

	l.mu.Lock()
	defer l.mu.Unlock()
	var duplicated, failed, refused, failedButExecuted int
	for n, err := range l.results {
		if l.executions[n] > 1 {
			duplicated++
		}
		if err != nil {
			failed++
			if errors.Is(err, syscall.ECONNREFUSED) {
				refused++
			}
			failedButExecuted += min(l.executions[n], 1)
		} else if l.executions[n] == 0 {
			t.Errorf("payment %d succeeded, but was not executed", n)
		}
	}
	t.Logf("%d payments: %d duplicated, %d failed (%d during the restart, %d executed); the slowest took %v, and the restart %v",
		len(l.results), duplicated, failed, refused, failedButExecuted, l.slowest.Round(time.Millisecond), restart.Round(time.Millisecond))
	if *changePause > 0 && duplicated > 0 {
		t.Errorf("%d payments were executed twice, want none", duplicated)
	}
}

// startPause pauses p until it exits.
func startPause(t *testing.T, p *harness.Proxy) {
	t.Helper()
	var stdout testenv.Output
	cmd := harness.Command("pause", "--instance", p.Addr, "--for", "5m", "--stdin")
	cmd.Stdout = &stdout
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		stdin.Close()
		_ = cmd.Wait() // the new instance has no pause to end
	})
	harness.Eventually(t, "the pause", func() bool { return stdout.String() == "paused\n" })
}

// A paymentLoad makes 100 numbered payments a second. The first attempt loses its response for one
// payment in ten, and times out for one in twenty.
type paymentLoad struct {
	mu         sync.Mutex
	executions map[int]int
	results    map[int]error // has an entry once stripe-go has returned
	slowest    time.Duration
}

func losesResponse(payment int) bool { return payment%10 == 0 }
func timesOut(payment int) bool      { return payment%20 == 5 }

// execute is the upstream's handler.
func (l *paymentLoad) execute(w http.ResponseWriter, r *harness.UpstreamRequest) {
	n, _ := strconv.Atoi(strings.TrimPrefix(string(r.Body), "number="))
	l.mu.Lock()
	l.executions[n]++
	l.mu.Unlock()
	if timesOut(n) {
		time.Sleep(500 * time.Millisecond)
	}
	harness.Created(w, r)
}

// start starts the load, and returns a function that ends it and waits for all results.
func (l *paymentLoad) start(t *testing.T, addr string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	transport := &http.Transport{}
	var all sync.WaitGroup
	all.Go(func() {
		const maxPayments = 5000
		for n, tick := 0, time.Tick(10*time.Millisecond); n < maxPayments && ctx.Err() == nil; n++ {
			<-tick
			all.Go(func() { l.pay(addr, &lossyNetwork{next: transport, payment: n}) })
		}
	})
	return func() {
		cancel()
		all.Wait()
		transport.CloseIdleConnections()
	}
}

// pay calls stripe-go once, with its default retries and timeout. The library generates the key.
func (l *paymentLoad) pay(addr string, network *lossyNetwork) {
	backend := stripe.GetBackendWithConfig(stripe.APIBackend, &stripe.BackendConfig{
		URL:           stripe.String("http://" + addr),
		HTTPClient:    &http.Client{Transport: network, Timeout: 80 * time.Second},
		LeveledLogger: &stripe.LeveledLogger{Level: stripe.LevelNull},
	})
	params := &stripe.Params{Headers: http.Header{"X-Account": {"alice"}}}
	params.AddExtra("number", strconv.Itoa(network.payment))
	began := time.Now()
	err := backend.Call(http.MethodPost, "/v1/payments", harness.APIKey, params, &stripe.APIResource{})
	l.mu.Lock()
	defer l.mu.Unlock()
	l.results[network.payment] = err
	l.slowest = max(l.slowest, time.Since(began))
}

// awaitPayments waits until n more payments have succeeded.
func (l *paymentLoad) awaitPayments(t *testing.T, n int) {
	t.Helper()
	succeeded := func() (count int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, err := range l.results {
			if err == nil {
				count++
			}
		}
		return count
	}
	n += succeeded()
	harness.Eventually(t, "more payments", func() bool { return succeeded() >= n })
}

// retriesEnded reports whether stripe-go has returned for every executed payment.
func (l *paymentLoad) retriesEnded() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := range l.executions {
		if _, returned := l.results[n]; !returned {
			return false
		}
	}
	return true
}

// A lossyNetwork carries the attempts of one payment, and may make the first one fail.
type lossyNetwork struct {
	next              http.RoundTripper
	payment, attempts int
}

// RoundTrip implements http.RoundTripper.
func (n *lossyNetwork) RoundTrip(r *http.Request) (*http.Response, error) {
	if n.attempts++; n.attempts > 1 || !losesResponse(n.payment) && !timesOut(n.payment) {
		return n.next.RoundTrip(r)
	}
	if timesOut(n.payment) {
		ctx, cancel := context.WithTimeout(r.Context(), 250*time.Millisecond)
		defer cancel()
		r = r.WithContext(ctx)
	}
	res, err := n.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	_, _ = io.Copy(io.Discard, res.Body)
	res.Body.Close()
	return nil, errors.New("the response was lost")
}
