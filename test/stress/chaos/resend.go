package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

// warmUp gets one committed result on each resending route, as an operator would after a
// deployment. Until then, the proxy has no evidence that the service deduplicates, and holds
// unknown outcomes.
func (c *clients) warmUp(ctx context.Context) error {
	const tries = 10 // the first requests may time out on a busy machine
	for _, routes := range []inFlight{inFlightDefault, inFlightReject, inFlightWait} {
		op := operation{resend: true, inFlight: routes}
		var a attempt
		for try := 0; !a.committed(); try++ {
			if try == tries {
				return fmt.Errorf("warm up %s: %v", op.target(0), a)
			}
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+c.instances[0].addr+op.target(0), strings.NewReader("warm-up"))
			if err != nil {
				return err
			}
			req.Header.Set("Idempotency-Key", fmt.Sprint(op.target(0), try))
			req.Header.Set("X-Account", "operator")
			a = attempt{}
			c.exchange(req, &a)
			wait(ctx, a.retryAfter)
		}
	}
	return nil
}

// committed reports whether the client was told that its payment was charged or declined.
func (a attempt) committed() bool { return a.delivered() && !a.redirected() }

// abandoned reports whether a client on a resending route must give up without a result, because it
// was told not to retry or got the replay of an error. It retries every other error, including a
// gateway's 404.
func (a attempt) abandoned() bool {
	return a.rejected() && !a.shouldRetry || a.replay && !a.delivered()
}

// convergeResending retries a resending key from its first hop until it has a result or is
// abandoned. It retries even a key that already has a result, because the store may have lost that
// key since.
func (c *clients) convergeResending(ctx context.Context, key int, deadline time.Time) {
	for try, overdue := 0, 0; ctx.Err() == nil && overdue < convergeAttempts; try++ {
		if time.Now().After(deadline) {
			overdue++
		}
		instance := (key + try) % len(c.instances)
		a := c.send(attempt{key: key, instance: instance}, 2*responseTimeout)
		for a.redirected() && a.hop < c.operation(key).redirects {
			a = c.send(attempt{key: key, hop: a.hop + 1, instance: instance}, 2*responseTimeout)
		}
		if a.committed() || a.abandoned() {
			return
		}
		wait(ctx, a.convergeDelay())
	}
}

// checkResending is the variant of history.check for a key on a resending route. It covers all
// hops, because only the last one has an effect. The request may be forwarded any number of times,
// so effects are counted in the service's database. Keys that remain unknown are not anomalies;
// resending.err requires a cause.
func (h *history) checkResending() (found [anomalyCount]bool) {
	found[executedTwice] = h.charges() > 1
	found[stuck] = !h.last().committed() && !h.last().rejected() && !h.last().abandoned()
	for _, a := range h.attempts {
		found[changed] = found[changed] || !h.agreesWithDatabase(a)
		recorded := a.delivered() && (a.replay || h.undisturbed(a))
		// After such a response, the client would take "not processed" for the result of the
		// operation.
		mayHaveRun := a.delivered() || a.unknown()
		for _, b := range h.attempts {
			if a.hop == b.hop && a.end < b.begin {
				found[forgotten] = found[forgotten] || recorded && h.forwarded(b)
				found[contradictory] = found[contradictory] || mayHaveRun && b.notProcessed()
			}
		}
	}
	return found
}

// notProcessed reports whether the response is an error that frees the key of a first attempt.
func (a attempt) notProcessed() bool {
	return a.status == http.StatusNotFound || a.status == http.StatusTooManyRequests || a.code == "upstream_unreachable"
}

// agreesWithDatabase reports whether an attempt got a redirect, an expected error, or the only
// payment that the database has for its key. An attempt with another body must not have been
// forwarded.
func (h *history) agreesWithDatabase(a attempt) bool {
	switch {
	case a.otherBody && (a.delivered() || h.forwarded(a)):
		return false
	case a.committed():
		return len(h.payments) == 1 && h.payments[0].digest() == a.digest
	default:
		return a.status == 0 || a.redirected() || a.notProcessed() || h.unavailable(a) || a.step() != stepUnexpected
	}
}

// gaveUp reports whether the key has no result at the end, or had a client that was told not to
// retry.
func (h *history) gaveUp() bool {
	return !h.last().committed() || slices.ContainsFunc(h.attempts, func(a attempt) bool { return a.abandoned() && !a.otherBody })
}

func (h *history) charges() (n int) {
	for _, p := range h.payments {
		count(&n, p.status == http.StatusCreated)
	}
	return n
}

// overtookStall reports whether a request reached the service while an earlier one was stalled
// before its commit.
func (h *history) overtookStall() bool {
	return slices.ContainsFunc(h.executions, func(e execution) bool {
		return (e.stage == stageStallBefore || e.stage == stageStallInside) &&
			slices.ContainsFunc(h.executions, func(f execution) bool { return f.hop == e.hop && e.at < f.at && f.at < e.respondedAt() })
	})
}

// An evidenceLog tells from the clients' attempts when an instance may have lacked the evidence
// that a route's service deduplicates. A running instance never forgets its evidence.
//
// In redis-evicts-resend, the "store full" fault evicts everything, including the evidence, and in
// redis-forgets-resend, a restart of Redis forgets it. Running instances with traffic restore it
// within about a second of the store's recovery. An instance that first serves the route in
// between treats its first keys as a hold route would. If that instance crashes, those keys are
// unresolved, and their clients are told not to retry.
// TestNewInstanceHoldsUntilLostEvidenceIsRestored reproduces that.
type evidenceLog struct {
	events       []event
	storeForgets bool
	// by route: results that came from the service, and so repeated the ID
	confirmations map[inFlight][]attempt
}

func newEvidenceLog(c *clients, events []event, storeForgets bool) evidenceLog {
	l := evidenceLog{events: events, storeForgets: storeForgets, confirmations: map[inFlight][]attempt{}}
	for key, attempts := range c.attempts {
		op := c.operation(key)
		for _, a := range attempts {
			if op.resend && a.hop == 0 && a.committed() && !a.replay {
				l.confirmations[op.inFlight] = append(l.confirmations[op.inFlight], a)
			}
		}
	}
	return l
}

// mayHaveClaimedWithout reports whether a may have claimed its key without evidence: the store had
// lost its data, and the instance had not received a result on the route since it started.
func (l evidenceLog) mayHaveClaimedWithout(route inFlight, a attempt) bool {
	if !l.storeForgets || a.unsent || a.replay || a.committed() || a.rejected() || a.code == "in_progress" {
		return false
	}
	lost := false
	var restarted int64
	for _, e := range l.events {
		if e.from > a.end {
			continue
		}
		lost = lost || e.name == "store killed" || e.name == "store full"
		if e.effect == stopsInstance && e.instance == a.instance {
			restarted = max(restarted, e.to)
		}
	}
	return lost && !slices.ContainsFunc(l.confirmations[route], func(b attempt) bool {
		return b.instance == a.instance && restarted < b.begin && b.end < a.begin
	})
}

// A resending counts the keys on resending routes.
//
// A real client would stop when it is told not to retry, even if its payment had never run. The
// test retries anyway, and Redis eventually forgets an unresolved key, so abandoned keys are
// counted apart from the unknown ones. One crash affects every request in flight, so their number
// varies widely, even with one seed.
type resending struct {
	keys         int
	declined     int // a client was told that the payment was declined
	resent       int // a retry was forwarded after an unknown outcome
	overtaken    int // see history.overtookStall
	falseDecline int // a client was told that the payment was declined, but it was charged
	unknown      int // the last attempt got no result
	abandoned    int // a client had to give up, but the last attempt got the result
	unexplained  int // unknown or abandoned, although the key was claimed with evidence
}

func (r *resending) add(h *history) {
	declined := slices.ContainsFunc(h.attempts, func(a attempt) bool { return a.status == http.StatusPaymentRequired })
	r.keys++
	count(&r.declined, declined)
	count(&r.resent, h.forwardedAfterUnknown())
	count(&r.overtaken, h.overtookStall())
	count(&r.falseDecline, declined && h.charges() > 0)
	count(&r.unknown, !h.last().committed())
	count(&r.abandoned, h.gaveUp() && h.last().committed())
	count(&r.unexplained, h.gaveUp() && !h.lackedEvidence)
}

func (r *resending) String() string {
	return fmt.Sprintf("%d resending keys: %d declined, %d resent, %d overtook a stalled request, %d declined but charged, %d left unknown, %d resolved after a client gave up",
		r.keys, r.declined, r.resent, r.overtaken, r.falseDecline, r.unknown, r.abandoned)
}

// err fails a run that left a key unknown despite evidence, or that did not exercise resending.
func (r *resending) err() error {
	switch {
	case r.unexplained > 0:
		return fmt.Errorf("%d of %d resending keys are left unknown, although they were claimed with evidence", r.unexplained, r.keys)
	case r.keys > 0 && (r.resent == 0 || r.declined == 0), r.keys >= 5000 && r.overtaken == 0:
		return errors.New("inconclusive run: nothing was resent or declined, or no resend overtook a stalled request; increase -time")
	default:
		return nil
	}
}
