package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"
)

// defaultTimeout is the timeout of stripe-go's own HTTP client, which the client replaces to record
// attempts.
const defaultTimeout = 80 * time.Second

// An attempt is one request, as the client saw it.
type attempt struct {
	sent, ended time.Time
	status      int // 0 without a response
	succeeded   bool
	final       bool   // the response is a replay, or has X-Should-Retry: false
	response    string // the status, or the error
}

// An operation is one call of the library, which sends the same key with each attempt.
type operation struct {
	attempts       []attempt
	err            error // set if the library gave up
	succeededLater bool  // a later call with the same key succeeded
}

// final reports whether the last response was a replay or had X-Should-Retry: false.
func (o operation) final() bool { return len(o.attempts) > 0 && o.attempts[len(o.attempts)-1].final }

// A client makes payments with a library, which decides whether and when to retry.
type client struct {
	library   *library
	addr      string
	timeout   time.Duration // of each attempt
	transport http.RoundTripper
	responses *responseLog
}

func key(number int) string { return fmt.Sprint("payment-", number) }

// pay makes one payment, including the retries that the library makes by itself.
func (c *client) pay(ctx context.Context, number int, m mishap) operation {
	r := &recorder{next: c.transport, number: number, responses: c.responses}
	form := url.Values{"number": {strconv.Itoa(number)}, "mishap": {string(m)}}
	err := c.library.post(ctx, &http.Client{Transport: r, Timeout: c.timeout}, "http://"+c.addr, key(number), form)
	return operation{attempts: r.attempts, err: err}
}

// payAgain repeats a payment until it succeeds, gets a final error, or patience runs out.
// It reports whether the payment succeeded.
func (c *client) payAgain(ctx context.Context, number int, m mishap, patience time.Duration) bool {
	for deadline := time.Now().Add(patience); ; {
		o := c.pay(ctx, number, m)
		if o.err == nil {
			return true
		}
		if o.final() || time.Now().After(deadline) || !sleep(ctx, time.Second) {
			return false
		}
	}
}

// A recorder observes the attempts of one operation, without changing them.
type recorder struct {
	next      http.RoundTripper
	number    int
	responses *responseLog
	attempts  []attempt
}

// RoundTrip implements http.RoundTripper.
func (r *recorder) RoundTrip(req *http.Request) (*http.Response, error) {
	a := attempt{sent: time.Now()}
	res, err := r.next.RoundTrip(req)
	a.ended = time.Now()
	if err != nil {
		a.response = err.Error()
	} else {
		a.status = res.StatusCode
		a.succeeded = res.StatusCode == http.StatusCreated
		a.final = res.Header.Get("X-Should-Retry") == "false" || res.Header.Get("X-Idempotent-Replay") == "true"
		a.response = res.Status
		res.Body = &observedBody{ReadCloser: res.Body, complete: func(body []byte) { r.responses.add(r.number, res.StatusCode, body) }}
	}
	r.attempts = append(r.attempts, a)
	return res, err
}

// An observedBody calls complete when it has been read to its end.
type observedBody struct {
	io.ReadCloser
	data     []byte
	complete func([]byte)
}

// Read implements io.Reader.
func (b *observedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.data = append(b.data, p[:n]...)
	if err == io.EOF {
		b.complete(b.data)
	}
	return n, err
}

// A responseLog collects the distinct successful responses of each operation. It is safe for
// concurrent use.
type responseLog struct {
	mu       sync.Mutex
	byNumber map[int][]string
}

func (l *responseLog) add(number, status int, body []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byNumber == nil {
		l.byNumber = map[int][]string{}
	}
	if text := fmt.Sprintf("%d %s", status, body); status < http.StatusBadRequest && !slices.Contains(l.byNumber[number], text) {
		l.byNumber[number] = append(l.byNumber[number], text)
	}
}

// addRaw is a shim's OnReply callback. It adds the response in data, unless that response is
// incomplete.
func (l *responseLog) addRaw(data []byte) (relay bool) {
	if res, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(data)), nil); err == nil {
		var payment struct{ Number int }
		if body, err := io.ReadAll(res.Body); err == nil && json.Unmarshal(body, &payment) == nil {
			l.add(payment.Number, res.StatusCode, body)
		}
	}
	return true
}

// get returns the status and body of an operation's distinct responses, in the order of their
// arrival.
func (l *responseLog) get(number int) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byNumber[number]
}

// sleep reports whether d has passed before ctx was done.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
