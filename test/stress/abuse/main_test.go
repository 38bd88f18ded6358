// Package abuse attacks a proxy that is limited to 128 MiB of memory, while a well-behaved client
// makes payments through it. Every attack stays on loopback, and is bounded in count and time.
// Attackers have the same IP address as the paying client, as they would behind a load balancer.
//
// The tests named TestHealthy check the other side: that the proxy's defenses leave heavy,
// legitimate traffic alone.
//
// Run the tests with `make test SUITE=abuse`. They run one at a time, so that each is measured
// alone.
package abuse

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

const (
	smallContainer = 128 * harness.MiB
	largeContainer = 1024 * harness.MiB
)

func TestMain(m *testing.M) { harness.Main(m) }

// A scenario describes the proxy under attack and the service that it must keep providing.
type scenario struct {
	// Description says what the scenario's clients do. It is printed with the measurements.
	Description string
	// Memory is the size of the container in bytes. The default is smallContainer.
	Memory int
	// PeakPercent is the share of the container that the proxy may use. The default is 90.
	PeakPercent int
	// Config overrides the default configuration, which has the memory store and a route for /pay.
	// Routes are added to that route. UpstreamURL is set only by Front.
	Config harness.Config
	// Upstream handles the requests other than the well-behaved client's payments and the proxy's
	// probes.
	Upstream http.HandlerFunc
	// H2C makes the proxy use HTTP/2 to the upstream.
	H2C bool
	// CA, if set, makes the proxy and the paying clients use TLS.
	CA *harness.CA
	// Front, if set, starts a server in front of the upstream at addr, and returns that server's
	// URL.
	Front func(addr string) string
	// MayReject allows the proxy to reject payments with a retryable error during the attack.
	// Otherwise, 99% of their first attempts must succeed, not counting one connection error per
	// client.
	MayReject bool
	// Finish, if set, is called after the payments that follow the load, while the clients keep
	// paying.
	Finish func()
}

// A result holds the measurements of a scenario.
type result struct {
	container, peak  int // in bytes
	attempts, failed int64
	firstFailure     any
}

func (r result) success() float64 { return 100 * float64(r.attempts-r.failed) / float64(r.attempts) }

// run measures an attack, and records it in the summary of attacks.
func (s scenario) run(t *testing.T, attack func(*harness.Proxy)) {
	t.Helper()
	attackSummary.add(t, s.Description, s.measure(t, attack))
}

// measure starts a proxy and the paying clients, and calls load. The clients make more payments
// after load has returned, so it can leave its connections open until the test ends. The test fails
// if the proxy uses more than PeakPercent of its container.
func (s scenario) measure(t *testing.T, load func(*harness.Proxy)) result {
	t.Helper()
	memory := cmp.Or(s.Memory, smallContainer)
	app := &application{others: s.Upstream}
	config := s.Config
	config.UpstreamURL = s.startUpstream(t, app)
	config.Routes = harness.PaymentsRoute + "\n" + config.Routes
	config.Log = cmp.Or(config.Log, "level: info")
	if config.Store.YAML == "" {
		config.Store = harness.MemoryStore()
	}
	if s.CA != nil {
		cert, key := s.CA.Issue("server", "proxy")
		config.Server = fmt.Sprintf("tls: {cert_file: %q, key_file: %q}", cert, key)
	}
	c := harness.StartInContainer(t, memory, config)
	peak := c.Peak
	if config.Store.Kind == "file" || c.CountsTCPBuffers() {
		peak = samplePeakWithoutCache(t, c)
	}

	payer := startPayer(t, c.Proxy, app, s.CA)
	payer.await(20)
	load(c.Proxy)
	payer.await(300)
	if s.Finish != nil {
		s.Finish()
	}
	r := result{container: memory}
	r.attempts, r.failed = payer.stop()
	r.peak, r.firstFailure = peak(t), payer.firstFailure.Load()

	t.Logf("%s: peak memory %d MiB; %.1f%% of %d first attempts succeeded", s.Description, r.peak/harness.MiB, r.success(), r.attempts)
	if limit := memory / 100 * cmp.Or(s.PeakPercent, 90); r.peak > limit {
		t.Errorf("the cgroup's peak is %.1f MiB, want at most %d", float64(r.peak)/harness.MiB, limit/harness.MiB)
	}
	if r.failed > 0 {
		t.Logf("the first payment that failed got %v", r.firstFailure)
	}
	if limit := r.attempts/100 + payer.excused.Load(); r.failed > limit && !s.MayReject {
		t.Errorf("%d of %d payments failed at the first attempt, want at most %d", r.failed, r.attempts, limit)
	}
	if *write && r.peak == 0 {
		t.Error("-write requires a cgroup")
	}
	return r
}

// samplePeakWithoutCache returns a replacement for c.Peak that leaves out the page cache. The file
// store fills any container with cached pages, which the kernel reclaims when it needs the memory.
func samplePeakWithoutCache(t *testing.T, c *harness.Container) func(*testing.T) int {
	var peak atomic.Int64
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(10 * time.Millisecond) {
			peak.Store(max(peak.Load(), int64(c.UsageWithoutCache(t))))
		}
	})
	t.Cleanup(sampler.Wait)
	return func(*testing.T) int { return int(peak.Load()) }
}

func (s scenario) startUpstream(t *testing.T, app *application) (url string) {
	t.Helper()
	l := harness.Listen(t)
	server := &http.Server{Handler: app, Protocols: new(http.Protocols), ReadHeaderTimeout: harness.Timeout}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	switch {
	case s.Front != nil:
		return s.Front(l.Addr().String())
	case s.H2C:
		return "h2c://" + l.Addr().String()
	default:
		return "http://" + l.Addr().String()
	}
}

// An application is the upstream. It counts the executions of the well-behaved client's payments.
type application struct {
	others     http.HandlerFunc
	executions sync.Map // key to *atomic.Int64
}

func (a *application) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	executions, isPayment := a.executions.Load(r.Header.Get("Idempotency-Key"))
	isProbe := r.UserAgent() == harness.ProbeAgent
	if !isPayment && !isProbe && a.others != nil {
		a.others(w, r)
		return
	}
	_, _ = io.Copy(io.Discard, r.Body)
	if isPayment {
		executions.(*atomic.Int64).Add(1)
		time.Sleep(20 * time.Millisecond) // so that some payments are always running
	}
	w.WriteHeader(http.StatusCreated)
}

// A payer is the well-behaved client. It makes payments over HTTP/1.1 and HTTP/2, on both
// keep-alive and new connections, and retries each until it succeeds.
type payer struct {
	t                 *testing.T
	url               string
	app               *application
	completed, failed atomic.Int64
	firstFailure      atomic.Value
	stop              func() (attempts, failed int64)
	// excused counts the clients that recovered from a connection error with one retry. Such errors
	// are expected in a flood: a proxy that is too busy to read for 100 ms mistakes its clients for
	// idle. Timeouts and repeated failures are not excused, because a client retries until it
	// succeeds, so even a long outage shows as only one failure per client.
	excused atomic.Int64
}

func startPayer(t *testing.T, proxy *harness.Proxy, app *application, ca *harness.CA) *payer {
	p := &payer{t: t, url: "http://" + proxy.Addr + "/pay", app: app}
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	http1, http2 := &http.Client{Transport: &http.Transport{}}, harness.H2CClient(t)
	all := []*http.Client{http1, http1, http2, http2, {Transport: &http.Transport{DisableKeepAlives: true}}}
	if ca != nil {
		p.url = "https://" + proxy.Addr + "/pay"
		http2.Transport.(*http.Transport).Protocols.SetHTTP2(true)
		for _, client := range all {
			client.Transport.(*http.Transport).TLSClientConfig = &tls.Config{RootCAs: ca.Pool}
		}
	}
	for _, client := range all {
		clients.Go(func() {
			defer client.CloseIdleConnections()
			excuse := sync.OnceFunc(func() { p.excused.Add(1) })
			for ctx.Err() == nil && !t.Failed() {
				if p.pay(client) {
					excuse()
				}
			}
		})
	}
	p.stop = func() (attempts, failed int64) {
		cancel()
		clients.Wait()
		return p.completed.Load(), p.failed.Load()
	}
	t.Cleanup(func() { p.stop() })
	return p
}

// await waits until n more payments have completed.
func (p *payer) await(n int64) {
	p.t.Helper()
	n += p.completed.Load()
	harness.Eventually(p.t, "making payments", func() bool { return p.completed.Load() >= n || p.t.Failed() })
}

// pay makes one payment. It fails the test unless the payment is executed exactly once. It reports
// whether the first attempt had a connection error other than a timeout, and the second succeeded.
func (p *payer) pay(client *http.Client) (excusable bool) {
	key, executions := harness.NewKey(), new(atomic.Int64)
	p.app.executions.Store(key, executions)
	deadline := time.Now().Add(3 * harness.Timeout)
	for attempt := 0; p.t.Context().Err() == nil; attempt++ {
		status, detail := p.send(client, key)
		if status == http.StatusCreated && executions.Load() == 1 {
			p.completed.Add(1)
			return excusable
		}
		if status == http.StatusCreated || strings.Contains(detail, "outcome_unknown") || time.Now().After(deadline) {
			p.t.Errorf("a payment got %d %s after %d executions", status, detail, executions.Load())
			return false
		}
		excusable = attempt == 0 && status == 0 && !strings.Contains(detail, context.DeadlineExceeded.Error())
		if attempt == 0 {
			p.failed.Add(1)
			p.firstFailure.CompareAndSwap(nil, fmt.Sprint(status, " ", detail))
		}
		time.Sleep(50 * time.Millisecond)
	}
	return false
}

// send returns the status and body of one attempt, or 0 and the error. An attempt that takes more
// than 10 seconds fails, because a stalled payment is as bad as a rejected one.
func (p *payer) send(client *http.Client, key string) (status int, detail string) {
	ctx, cancel := context.WithTimeout(p.t.Context(), 10*time.Second)
	defer cancel()
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, p.url, strings.NewReader(`{"amount": 1999}`))
	req.GetBody = nil // keep net/http from hiding a failure by resending the request
	req.Header.Set("Idempotency-Key", key)
	res, err := client.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return 0, err.Error()
	}
	return res.StatusCode, string(body)
}
