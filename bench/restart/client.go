package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// backoff holds the client's pause before each retry. Together they outlast the downtime, so a client
// without a proxy has a fair chance to complete every operation.
var backoff = []time.Duration{500 * time.Millisecond, time.Second, 2 * time.Second}

// An attempt is one request, as the client saw it.
type attempt struct {
	sent, ended time.Time
	succeeded   bool
	retryable   bool
	response    string // the status and body, or the error
}

// An operation is the attempts to make one payment, all with the same key.
type operation []attempt

func (o operation) succeeded() bool { return o[len(o)-1].succeeded }

// A client retries connection errors, 5xx responses, and X-Should-Retry: true, and then gives up.
type client struct {
	addr string
	http *http.Client
}

func newClient(addr string) *client {
	return &client{addr: addr, http: &http.Client{Transport: &http.Transport{}, Timeout: 30 * time.Second}}
}

func (c *client) pay(ctx context.Context, number int) operation {
	o := operation{c.try(ctx, number)}
	for _, pause := range backoff {
		if !o[len(o)-1].retryable || !sleep(ctx, pause) {
			break
		}
		o = append(o, c.try(ctx, number))
	}
	return o
}

func (c *client) try(ctx context.Context, number int) attempt {
	a := attempt{sent: time.Now()}
	res, body, err := c.post(ctx, number)
	a.ended = time.Now()
	if err != nil {
		a.retryable, a.response = true, err.Error()
		return a
	}
	a.succeeded = res.StatusCode == http.StatusCreated
	a.retryable = res.StatusCode >= 500 || res.Header.Get("X-Should-Retry") == "true"
	a.response = fmt.Sprintf("%s %.300q", res.Status, body)
	return a
}

func (c *client) post(ctx context.Context, number int) (*http.Response, []byte, error) {
	payload := strings.NewReader(fmt.Sprintf(`{"number":%d}`, number))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+c.addr+"/payments", payload)
	if err != nil {
		return nil, nil, err
	}
	req.GetBody = nil // otherwise net/http adds retries of its own to a request with a key
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Idempotency-Key", fmt.Sprint("payment-", number))
	req.Header.Set("X-Account", "acme")
	res, err := c.http.Do(req)
	if err != nil {
		return nil, nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return res, body, err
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
