package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// An attempt is one client request and its result. Times are in Unix nanoseconds.
type attempt struct {
	key         int // identifies an Idempotency-Key within a scope
	hop         int // position in the redirect chain; 0 for the original request
	number      int
	instance    int
	otherBody   bool // the body differs from the first body sent with this key
	slow        bool // the upstream responds only after the client has disconnected
	timedOut    bool // the client disconnected because its own timeout elapsed
	replaces    int  // number of the timed-out attempt that this one immediately follows, or 0
	begin, end  int64
	unsent      bool   // the connection was refused
	status      int    // 0 if no complete response arrived
	code        string // error code of a rejection
	retryAfter  time.Duration
	shouldRetry bool // X-Should-Retry is true
	replay      bool
	reconciled  bool
	item        item   // body of a reconciled response
	digest      uint64 // digest of an upstream response
	header      uint64 // digest of the response's headers
}

// final reports whether the result is final, so that the client need not retry.
func (a attempt) final() bool { return a.delivered() || a.rejected() }

// rejected reports whether the key is rejected until its TTL expires.
func (a attempt) rejected() bool {
	return a.code == "outcome_unknown" || a.code == "response_not_stored"
}

// delivered reports whether the client received a response produced by an execution.
func (a attempt) delivered() bool {
	return a.status == http.StatusCreated || a.status == http.StatusPaymentRequired || a.redirected()
}

// unknown reports whether the response means that the request was forwarded and its outcome is
// unknown.
func (a attempt) unknown() bool {
	return a.code == "upstream_failed" || a.code == "upstream_timeout" || a.code == "" && a.status >= http.StatusInternalServerError
}

func (a attempt) String() string {
	switch {
	case a.code != "":
		return fmt.Sprintf("%s, should retry %v, other body %v", a.code, a.shouldRetry, a.otherBody)
	case a.status == 0:
		return "no complete response"
	case a.reconciled:
		return fmt.Sprintf("%d %x, reconciled from execution %x of key %s", a.status, a.digest, a.item.Execution, a.item.Reference)
	default:
		return fmt.Sprintf("%d %x, replay %v, other body %v", a.status, a.digest, a.replay, a.otherBody)
	}
}

// clients sends requests and records every attempt.
type clients struct {
	instances   []*instance
	keepsClaims bool   // neither the store nor the policy gives up a claim
	slowStore   bool   // see storage.testsSlowStore
	only        policy // see storage.only
	http        *http.Client
	sent        atomic.Int64

	mu       sync.Mutex
	attempts [][]attempt // indexed by key
}

// keyCount returns the number of keys used so far.
func (c *clients) keyCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.attempts)
}

func newClients(r *run) *clients {
	return &clients{instances: r.instances, slowStore: r.testsSlowStore(), keepsClaims: r.atMostOnce() && !r.forgets, only: r.only, http: &http.Client{
		Transport: &http.Transport{MaxIdleConnsPerHost: 1024, DisableCompression: true, IdleConnTimeout: 10 * time.Second},
		// Each hop is a separate attempt.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

// operate runs operations sequentially, each with a new key, until ctx is canceled.
func (c *clients) operate(ctx context.Context, rng *rand.Rand) {
	for ctx.Err() == nil {
		c.mu.Lock()
		key := len(c.attempts)
		c.attempts = append(c.attempts, nil)
		c.mu.Unlock()
		if rng.IntN(10) > 0 {
			c.retry(ctx, key, rng)
			continue
		}
		var both sync.WaitGroup // simulate a double click with two concurrent requests
		for range 2 {
			rng := rand.New(rand.NewPCG(rng.Uint64(), 0))
			both.Go(func() { c.retry(ctx, key, rng) })
		}
		both.Wait()
	}
}

// retry sends the operation for a key as an SDK would: it follows redirects and gives up after a
// few tries. Occasionally it retries even after receiving a response. Some of those retries reuse
// the key for a different request.
func (c *clients) retry(ctx context.Context, key int, rng *rand.Rand) {
	op, first := c.operation(key), attempt{key: key}
	send := func(a attempt) attempt {
		timeout := time.Second + upTo(rng, responseTimeout)
		if rng.IntN(20) == 0 {
			timeout = upTo(rng, 20*time.Millisecond)
		}
		if a.slow = op.fingerprint && rng.IntN(3) == 0 || op.inFlight == inFlightDefault && rng.IntN(15) == 0; a.slow {
			timeout = upTo(rng, disconnectMargin)
		}
		a.instance = rng.IntN(len(c.instances))
		result := c.send(a, timeout)
		if result.timedOut && op.inFlight == inFlightDefault && rng.IntN(3) > 0 {
			return c.retryImmediately(result, rng)
		}
		return result
	}

	for try, tries, persist := 0, 1+rng.IntN(4), false; try < tries || persist; try++ {
		a := send(first)
		for a.redirected() && a.hop < op.redirects {
			if a.status == http.StatusPermanentRedirect && a.hop == first.hop {
				first.hop++ // clients cache a 308, so retries start at the next hop
			}
			a = send(attempt{key: key, hop: a.hop + 1})
		}

		persist = op.persists(a, try) && ctx.Err() == nil
		if first.otherBody || !persist && a.final() && rng.IntN(5) > 0 {
			return
		}
		first.otherBody = c.keepsClaims && !op.fingerprint && a.delivered() && rng.IntN(3) == 0
		backoff := 10 * time.Millisecond << (2 * min(try, 3))
		if op.fingerprint && rng.IntN(4) == 0 {
			backoff = fingerprintWindow // retry around the end of the window
		}
		wait(ctx, max(a.retryAfter, backoff/2+upTo(rng, backoff)))
	}
}

// persists reports whether a client retries after the attempt a, even if it would otherwise give
// up.
func (op operation) persists(a attempt, try int) bool {
	if op.patient {
		return !a.final()
	}
	if op.resend {
		return !a.committed() && !a.abandoned()
	}
	return op.reconcile && a.shouldRetry && try < 3 // a key that was not executed remains unknown
}

// send makes an attempt, records the result, and returns it.
func (c *clients) send(a attempt, timeout time.Duration) attempt {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	a.number = int(c.sent.Add(1))
	a.begin = time.Now().UnixNano()
	c.exchange(c.request(ctx, a), &a)
	a.end = time.Now().UnixNano()
	a.timedOut = a.status == 0 && ctx.Err() != nil
	c.mu.Lock()
	defer c.mu.Unlock()
	c.attempts[a.key] = append(c.attempts[a.key], a)
	return a
}

// request builds the HTTP request for an attempt. To test that keys are scoped, two accounts send
// identical requests with the same Idempotency-Key.
func (c *clients) request(ctx context.Context, a attempt) *http.Request {
	shared, account := a.key/2, a.key%2
	op := c.operation(a.key)
	// Hide the reader's type, so that GetBody is nil and the transport can't resend the request.
	body := struct{ io.Reader }{strings.NewReader(fmt.Sprint(shared, a.otherBody))}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+c.instances[a.instance].addr+op.target(a.hop), body)
	if err != nil {
		panic(err) // unreachable: the URL is always valid
	}
	if !op.fingerprint {
		req.Header.Set("Idempotency-Key", strconv.Itoa(shared))
	}
	req.Header.Set("X-Account", strconv.Itoa(account))
	// X-Key and X-Attempt are for the upstream's log; X-Key is also the reference
	req.Header.Set("X-Key", strconv.Itoa(a.key))
	req.Header.Set("X-Attempt", strconv.Itoa(a.number))
	req.Header.Set("X-Slow", strconv.FormatBool(a.slow))
	return req
}

func (c *clients) exchange(req *http.Request, a *attempt) {
	res, err := c.http.Do(req)
	if err != nil {
		a.unsent = errors.Is(err, syscall.ECONNREFUSED)
		return
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return
	}

	a.status, a.replay = res.StatusCode, res.Header.Get("X-Idempotent-Replay") == "true"
	if res.Header.Get("Content-Type") == "application/problem+json" {
		var problem struct{ Code string }
		// on error, the code stays empty, which the checker treats as unexpected
		_ = json.Unmarshal(body, &problem)
		a.code = problem.Code
	} else {
		a.digest, a.header = digest(res.StatusCode, res.Header.Get("X-Execution"), body), headerDigest(res.Header)
	}
	if a.reconciled = res.Header.Get("X-Idempotent-Reconciled") == "true"; a.reconciled {
		// on error, the item names no execution, which the checker reports
		_ = json.Unmarshal(body, &a.item)
	}
	a.shouldRetry = res.Header.Get("X-Should-Retry") == "true"
	ms, _ := strconv.Atoi(res.Header.Get("Retry-After-Ms"))
	a.retryAfter = time.Duration(ms) * time.Millisecond
}

// headerDigest returns a digest of the headers that a replay must reproduce.
func headerDigest(header http.Header) uint64 {
	h := fnv.New64a()
	for _, name := range slices.Sorted(maps.Keys(header)) {
		// Skip the headers that a replay may add. A streamed response has no Content-Length, but
		// its replay does.
		if name != "X-Idempotent-Replay" && name != "Content-Length" {
			fmt.Fprintf(h, "%s: %q\n", name, header[name])
		}
	}
	return h.Sum64()
}
