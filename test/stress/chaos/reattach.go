package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// retryImmediately repeats an attempt that timed out, without a backoff.
func (c *clients) retryImmediately(timedOut attempt, rng *rand.Rand) attempt {
	retry := attempt{key: timedOut.key, hop: timedOut.hop, otherBody: timedOut.otherBody, replaces: timedOut.number, instance: rng.IntN(len(c.instances))}
	return c.send(retry, responseTimeout)
}

// reattachMargin is how long before the upstream's response a retry must be sent to count. A later
// retry could find the record without waiting.
const reattachMargin = 500 * time.Millisecond

// reattaching counts the immediate retries of requests that were still running. The checker needs
// no special rule for them: each one must get a response that any other duplicate could get, and
// must not cause a second execution.
type reattaching struct {
	retries    int
	disturbed  int // overlapped a fault, and are not counted below
	reattached int // got the response to the request that timed out
	rejected   int // got in_progress
}

func (r *reattaching) add(h *history) {
	for _, a := range h.attempts {
		i := slices.IndexFunc(h.executions, func(e execution) bool {
			return e.attempt == a.replaces && max(a.begin, e.at)+int64(reattachMargin) < e.respondedAt()
		})
		if a.replaces == 0 || i < 0 {
			continue
		}
		r.retries++
		if h.disturbed(a, h.executions[i]) {
			r.disturbed++
			continue
		}
		count(&r.reattached, a.replay && a.digest == h.executions[i].digest)
		count(&r.rejected, a.code == "in_progress")
	}
}

// disturbed reports whether a fault may have kept retry a from reattaching to e. A pause can hide a
// disconnect, or delay a retry until it finds the record without waiting. The other faults can keep
// the disconnect from reaching the store.
func (h *history) disturbed(a attempt, e execution) bool {
	return slices.ContainsFunc(h.events, func(ev event) bool {
		if strings.HasPrefix(ev.name, "instance paused") {
			return ev.instance == a.instance && ev.from <= a.end && a.begin <= ev.to
		}
		losesMark := ev.name == "instance killed" || ev.name == "instance drained" || strings.HasPrefix(ev.name, "store ")
		return losesMark && ev.from <= a.end && e.at <= ev.to
	})
}

func (r *reattaching) String() string {
	return fmt.Sprintf("%d immediate retries of a running request: %d reattached, %d got in_progress, %d overlapped a fault",
		r.retries, r.reattached, r.rejected, r.disturbed)
}

// reattachErr fails a long run in which no retry reattached. It sets no ratio, because that would
// measure the machine: if it is overloaded, the store takes longer than the proxy's 50 ms to note
// many disconnects, and many waits outlast in_flight_wait. The end-to-end tests check each case
// instead. Resending routes are exempt, because their slow requests often outlast in_flight_wait.
func (v *result) reattachErr() error {
	// on an overloaded machine, as few as one key in 2,000 has such a retry
	const enoughKeys = 20_000
	if v.only != resend && v.keyCount >= enoughKeys && v.reattaching.reattached == 0 {
		return errors.New("no immediate retry reattached to its running request")
	}
	return nil
}
