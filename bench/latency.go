package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// pacedRate is the number of requests per second at which added latency is measured.
const pacedRate = 1000

// measureLatency sends requests at pacedRate to each detailed subject and directly to the upstream.
// They take turns in rounds, in random order.
func (b *bench) measureLatency(ctx context.Context) error {
	all := append(b.detailed(), b.direct)
	d := b.time / 2
	for round := range b.rounds {
		for _, i := range rand.Perm(len(all)) {
			s := all[i]
			err := b.drive(ctx, s, clients, d, func(l load) error {
				// The warm-up uses every connection once.
				if err := l.pace(ctx, 100*time.Millisecond, (*client).pay, new(samples)); err != nil {
					return err
				}
				return l.pace(ctx, d, (*client).pay, &s.paced)
			})
			if err != nil {
				return err
			}
		}
		fmt.Printf("latency round %d of %d\n", round+1, b.rounds)
	}
	return nil
}

// pace runs an open loop for duration d: requests arrive at pacedRate regardless of the responses.
// It adds the results to f.
//
// A request's latency starts at its arrival, so it includes any wait for a free client. This avoids
// coordinated omission.
func (l load) pace(ctx context.Context, d time.Duration, send func(*client) error, f *samples) error {
	return l.record(f, func() error {
		// holds all arrivals, so schedule never blocks
		arrivals := make(chan time.Time, d*pacedRate/time.Second)
		scheduled := make(chan error, 1)
		go func() { scheduled <- schedule(arrivals) }()
		err := l.each(func(c *client) error {
			for arrived := range arrivals {
				if err := errors.Join(ctx.Err(), send(c)); err != nil {
					return err
				}
				c.latencies = append(c.latencies, time.Since(arrived))
			}
			return nil
		})
		return errors.Join(err, <-scheduled)
	})
}

// schedule sends cap(arrivals) timestamps at pacedRate and closes the channel. It reads the clock
// after waking up, so that a late timer doesn't count as latency.
func schedule(arrivals chan<- time.Time) error {
	defer close(arrivals)
	timer, err := newPreciseTimer()
	if err != nil {
		return err
	}
	defer timer.Close()
	start := time.Now()
	for i := range cap(arrivals) {
		if err := timer.sleepUntil(start.Add(time.Duration(i+1) * time.Second / pacedRate)); err != nil {
			return err
		}
		arrivals <- time.Now()
	}
	return nil
}
