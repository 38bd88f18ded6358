package traffic

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

const (
	payers    = 12
	browsers  = 4
	thinkTime = 100 * time.Millisecond // between a client's requests
	// patience limits how long a client retries one payment, and how long Await waits.
	patience = 2 * time.Minute
)

// Options configures a Load.
type Options struct {
	URL      string // base URL, such as http://127.0.0.1:8080
	Provider *Provider
	Slowest  time.Duration // payments take a random time up to this; default 50ms
	// SendOnce skips the duplicate that normally follows each payment. Set it if the proxy may be
	// bypassed.
	SendOnce bool
	// LateRetries makes a client follow each payment with a retry of its oldest one that is at most
	// this old. It must be well below the route's ttl.
	LateRetries time.Duration
}

// A Result summarizes a Load.
type Result struct {
	Keys            []string // the key of each payment
	Completed       int      // payments that got a 201
	LateRetries     int      // retries of earlier payments; see Options.LateRetries
	Duplicates      int      // payments that were executed more than once
	Unknown         int      // payments that ended with outcome_unknown
	Failed          int      // payment attempts that got a network error or a 5xx response
	Unguarded       int      // GET requests
	UnguardedFailed int      // GET requests that did not get a 200
	Bypassed        int      // responses to requests that did not pass through a proxy
	Failures        []string // descriptions of the first failures
}

func (r Result) String() string {
	return strings.Join(append([]string{fmt.Sprintf("%d payments and %d late retries: %d duplicates, %d unknown outcomes, %d failed attempts; %d unguarded requests: %d failed; %d bypassed the proxy",
		len(r.Keys), r.LateRetries, r.Duplicates, r.Unknown, r.Failed, r.Unguarded, r.UnguardedFailed, r.Bypassed)}, r.Failures...), "\n\t")
}

// Flawless reports whether every payment was executed exactly once and no request failed.
func (r Result) Flawless() bool {
	return r.Completed == len(r.Keys) && r.Duplicates+r.Failed+r.UnguardedFailed == 0
}

// A Load is a set of clients that send payments and unguarded GET requests. Three in four keep
// their connection alive for as long as the server allows. A client retries a failed payment with
// the same key, and sends each successful payment once more to check that it is replayed.
type Load struct {
	tb      testing.TB
	options Options
	stop    context.CancelFunc
	clients sync.WaitGroup

	mu     sync.Mutex
	result Result
}

// Start starts a load and waits until it has completed some payments. The load runs until Stop is
// called or the test ends.
func Start(tb testing.TB, o Options) *Load {
	tb.Helper()
	if o.Slowest == 0 {
		o.Slowest = 50 * time.Millisecond
	}
	ctx, stop := context.WithCancel(tb.Context())
	l := &Load{tb: tb, options: o, stop: stop}
	tb.Cleanup(l.clients.Wait)
	for i := range payers + browsers {
		l.clients.Go(func() {
			client := &http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: i%4 == 0}}
			defer client.CloseIdleConnections()
			var recent []payment
			for ; ctx.Err() == nil; time.Sleep(thinkTime) {
				if i < payers {
					recent = l.retryOldest(client, append(recent, l.pay(client)))
				} else {
					l.browse(client)
				}
			}
		})
	}
	l.AwaitPayments()
	return l
}

// Result returns the totals so far. Duplicates are counted only by Stop.
func (l *Load) Result() Result {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.result
}

// Await waits until the totals satisfy done, and fails the test if that takes too long.
func (l *Load) Await(what string, done func(Result) bool) {
	l.tb.Helper()
	if !testenv.Poll(patience, func() bool { return done(l.Result()) }) {
		l.tb.Fatalf("timed out waiting for %s: %v", what, l.Result())
	}
}

// AwaitPayments waits until about one more payment per client has completed.
func (l *Load) AwaitPayments() {
	l.tb.Helper()
	want := l.Result().Completed + payers
	l.Await("payments to complete", func(r Result) bool { return r.Completed >= want })
}

// Stop lets the clients finish their payments, and logs and returns the totals.
func (l *Load) Stop() Result {
	l.tb.Helper()
	l.stop()
	l.clients.Wait()
	result := l.Result()
	for _, key := range result.Keys {
		if l.options.Provider.Charges(key) > 1 {
			result.Duplicates++
		}
	}
	l.tb.Log(result)
	return result
}

// A payment is a request that a client has sent, with its first final response.
type payment struct {
	key     string
	slow    time.Duration
	started time.Time
	first   Response
}

func (l *Load) pay(client *http.Client) payment {
	key, slow, started := rand.Text(), mathrand.N(l.options.Slowest), time.Now()
	first := l.payUntilFinal(client, key, slow)
	l.update(func(r *Result) {
		r.Keys = append(r.Keys, key)
		if first.Status == http.StatusCreated {
			r.Completed++
		} else if first.Code == "outcome_unknown" {
			r.Unknown++
		}
	})

	switch {
	case first.Code == "outcome_unknown", l.tb.Context().Err() != nil:
	case first.Status != http.StatusCreated || l.options.Provider.Charges(key) == 0:
		l.tb.Errorf("payment %s: got %v after %d executions", key, first, l.options.Provider.Charges(key))
	case !l.options.SendOnce:
		second := l.payUntilFinal(client, key, slow)
		// The first response may not have been recorded if the store or the proxy failed, and Stop
		// reports duplicate executions.
		excused := second.Code == "outcome_unknown" || l.options.Provider.Charges(key) > 1 || l.tb.Context().Err() != nil
		if second.Code == "outcome_unknown" {
			l.update(func(r *Result) { r.Completed--; r.Unknown++ })
		}
		if !excused && (!second.Replayed || second.Body != first.Body) {
			l.tb.Errorf("payment %s: got %v, but the retry got %v", key, first, second)
		}
	}
	return payment{key, slow, started, first}
}

// retryOldest checks that the oldest payment within Options.LateRetries is replayed. It returns the
// payments that are still within that time.
func (l *Load) retryOldest(client *http.Client, recent []payment) []payment {
	recent = slices.DeleteFunc(recent, func(p payment) bool { return time.Since(p.started) >= l.options.LateRetries })
	if len(recent) == 0 {
		return recent
	}
	p := recent[0]
	if res := l.payUntilFinal(client, p.key, p.slow); (!res.Replayed || res.Body != p.first.Body) && l.tb.Context().Err() == nil {
		l.tb.Errorf("payment %s: got %v, but a late retry got %v", p.key, p.first, res)
	}
	l.update(func(r *Result) { r.LateRetries++ })
	return recent
}

// payUntilFinal retries a payment until the response is neither a failure nor in_progress.
func (l *Load) payUntilFinal(client *http.Client, key string, slow time.Duration) (res Response) {
	ctx, cancel := context.WithTimeout(l.tb.Context(), patience)
	defer cancel()
	for ; ctx.Err() == nil; time.Sleep(2 * thinkTime) {
		res = Pay(ctx, client, l.options.URL, key, slow)
		failed := res.Err != nil || res.Status >= 500
		l.count(res, failed, func(r *Result) { r.Failed++ })
		if !failed && res.Code != "in_progress" {
			break
		}
	}
	return res
}

func (l *Load) browse(client *http.Client) {
	res := Get(l.tb.Context(), client, l.options.URL+"/catalog")
	l.update(func(r *Result) { r.Unguarded++ })
	l.count(res, res.Err != nil || res.Status != http.StatusOK, func(r *Result) { r.UnguardedFailed++ })
}

// count adds a response to the totals, and calls onFailure if it failed.
func (l *Load) count(res Response, failed bool, onFailure func(*Result)) {
	l.update(func(r *Result) {
		if res.Bypassed {
			r.Bypassed++
		}
		if failed {
			onFailure(r)
		}
		if failed && len(r.Failures) < 3 {
			r.Failures = append(r.Failures, time.Now().Format("15:04:05.000 ")+res.String())
		}
	})
}

func (l *Load) update(change func(*Result)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.result)
}

// A Response is the result of one request.
type Response struct {
	Err        error // a network error; the other fields may be unset
	Status     int
	Body       string
	Code       string // the code of the proxy's error response, if any
	RetryAfter string
	Replayed   bool
	Bypassed   bool // the application received the request directly from the client
}

func (r Response) String() string {
	if r.Err != nil {
		return r.Err.Error()
	}
	return fmt.Sprintf("%d %.200q (replayed: %v)", r.Status, r.Body, r.Replayed)
}

// Pay sends one attempt of a payment that takes the application the duration slow.
func Pay(ctx context.Context, client *http.Client, baseURL, key string, slow time.Duration) Response {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, fmt.Sprintf("%s/payments?id=%s&slow=%dms", baseURL, key, slow.Milliseconds()), strings.NewReader(`{"amount": 1999}`))
	if err != nil {
		return Response{Err: err}
	}
	req.GetBody = nil // keep net/http from hiding a failure by resending the request
	req.Header.Set("Idempotency-Key", key)
	req.Header.Set("X-Account", "acct_1")
	return send(client, req)
}

// Get sends a GET request.
func Get(ctx context.Context, client *http.Client, url string) Response {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return Response{Err: err}
	}
	return send(client, req)
}

func send(client *http.Client, req *http.Request) Response {
	res, err := client.Do(req)
	if err != nil {
		return Response{Err: err}
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	var problem struct{ Code string }
	_ = json.Unmarshal(body, &problem) // only the proxy's error responses are JSON
	return Response{
		Err: err, Status: res.StatusCode, Body: string(body), Code: problem.Code, RetryAfter: res.Header.Get("Retry-After"),
		Replayed: res.Header.Get("X-Idempotent-Replay") == "true", Bypassed: res.Header.Get("Shop-Proxied") == "false",
	}
}
