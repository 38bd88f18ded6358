package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"
)

// rampTime is the duration of the unmeasured warm-up at the start of each round. The warm-up
// reopens upstream connections that were closed while the subject was idle.
const rampTime = 300 * time.Millisecond

// samples holds a subject's throughput and CPU time for each round, and the latency of every
// request.
type samples struct {
	rate      []float64 // requests per second
	cpu       []float64 // the proxy's CPU seconds per request
	latencies []time.Duration
}

// runRound benchmarks requests with new keys for duration d. If retries is true, it then benchmarks
// retries for the same duration.
func (s *subject) runRound(ctx context.Context, upstream string, d time.Duration, retries bool) error {
	defer func() {
		for _, c := range s.clients {
			c.close()
		}
	}()
	deadline := time.Now().Add(2*d + 30*time.Second)
	if err := s.each(func(c *client) error { return c.connect(s.proxy.addr, deadline) }); err != nil {
		return err
	}
	before, err := executions(ctx, upstream)
	if err != nil {
		return err
	}
	ramp, err := s.measure(ctx, rampTime, (*client).pay, new(samples))
	if err != nil {
		return err
	}
	n, err := s.measure(ctx, d, (*client).pay, &s.first)
	if err != nil {
		return err
	}
	if retries {
		if _, err := s.measure(ctx, d, (*client).retry, &s.retry); err != nil {
			return err
		}
	}
	after, err := executions(ctx, upstream)
	if err == nil && after-before != ramp+n {
		err = fmt.Errorf("the upstream executed %d requests, want %d", after-before, ramp+n)
	}
	return err
}

// measure sends requests from all clients for duration d, adds the results to f, and returns the
// number of requests sent.
func (s *subject) measure(ctx context.Context, d time.Duration, send func(*client) error, f *samples) (int, error) {
	before, err := s.proxy.cpuTime()
	if err != nil {
		return 0, err
	}
	start := time.Now()
	err = s.each(func(c *client) error {
		c.latencies = c.latencies[:0]
		for sent := time.Now(); ; {
			if err := errors.Join(ctx.Err(), send(c)); err != nil {
				return err
			}
			now := time.Now()
			c.latencies = append(c.latencies, now.Sub(sent))
			if sent = now; sent.Sub(start) >= d {
				return nil
			}
		}
	})
	took := time.Since(start)
	if err != nil {
		return 0, err
	}
	after, err := s.proxy.cpuTime()
	if err != nil {
		return 0, err
	}
	n := 0
	for _, c := range s.clients {
		n += len(c.latencies)
		f.latencies = append(f.latencies, c.latencies...)
	}
	f.rate = append(f.rate, float64(n)/took.Seconds())
	f.cpu = append(f.cpu, (after-before).Seconds()/float64(n))
	return n, nil
}

// each calls do concurrently for every client and returns the first error.
func (s *subject) each(do func(*client) error) error {
	errs := make([]error, len(s.clients))
	var group sync.WaitGroup
	for i, c := range s.clients {
		group.Go(func() { errs[i] = do(c) })
	}
	group.Wait()
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return s.proxy.withLog(errs[i]) // the other errors usually have the same cause
	}
	return nil
}

// executions returns the number of payments that the upstream has executed.
func executions(ctx context.Context, upstream string) (int, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+upstream+"/executions", http.NoBody)
	if err != nil {
		return 0, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, fmt.Errorf("count executions: %w", err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, fmt.Errorf("count executions: %w", err)
	}
	return strconv.Atoi(string(text))
}
