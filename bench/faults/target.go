package main

import (
	"errors"
	"fmt"
	"time"
)

// A position identifies a cell in the tables.
type position struct {
	library *library
	fault   string // the title
	subject subject
}

// The limits below are numbers of operations per outage. Each follows from the design of the proxy
// or of the client. If a run exceeds one, fix the cause instead of raising the limit.
const (
	// Two rejections teach the proxy a limit, and four more can correct it.
	rejectedInSpike = 2 + 4
	// A resend doesn't wait for that limit, and stripe-go gives up after three rejections.
	resentInSpike = rejectedInSpike / 3
	// The backlog's first key reaches a service that is still starting. So do the keys that arrive
	// in the 100 ms for which the proxy waits for a probe.
	sentBeforeStart = 1 + int(100*time.Millisecond/interval)
	// A 500 makes no key wait, so the next key can arrive before its probe has failed.
	sentDuringProbe = 1
	// Where the proxy only passes errors on, stripe-go's random delay of up to 250 ms decides which
	// operations outlast the outage.
	decidedByJitter = int(250 * time.Millisecond / interval)
	// stripe-go can give up after 1.25 s, and a killed proxy may take 350 ms to start again.
	outlastedByRestart = int((restartDelay + 350*time.Millisecond - 1250*time.Millisecond) / interval)
	// Three 500s make a streak. Before the database is back, two trials can fail, each beside a key
	// that has just arrived.
	sentInStreak = 3 + 2*2

	// lossLimit applies to the operations that fail permanently although they were not in flight,
	// also with -short. It is half a second of traffic, which gives the proxy time to detect an
	// outage on a busy machine. An undetected outage lasts at least two seconds, so it exceeds the
	// limit. If the fault is in the proxy or its store, the limit is zero; see cell.violation.
	lossLimit = rate / 2
)

// knownMisses holds the cells that may miss the target, and their limits. The section "Known
// misses" of README.md in this directory must explain each entry.
var knownMisses = map[position]int{
	{azcore, "Traffic spike", holding}:                         rejectedInSpike,
	{stripeGo, "Traffic spike", holding}:                       rejectedInSpike,
	{stripeGo, "Traffic spike", resending}:                     resentInSpike,
	{azcore, "Service starts slowly", holding}:                 sentBeforeStart,
	{stripeGo, "Service starts slowly", holding}:               sentBeforeStart,
	{stripeGo, "Service restarts behind nginx", releasing}:     decidedByJitter,
	{azcore, "Database restarts", holding}:                     sentInStreak,
	{stripeGo, "Database restarts", holding}:                   sentInStreak,
	{stripeGo, "Database restarts", releasing}:                 decidedByJitter,
	{stripeGo, "Database restarts", resending}:                 decidedByJitter,
	{azcore, "Database restarts, with `health_path`", holding}: sentDuringProbe,
	{stripeGo, "`kill -9` of the proxy", holding}:              outlastedByRestart,
	{stripeGo, "`kill -9` of the proxy", releasing}:            outlastedByRestart,
	{stripeGo, "`kill -9` of the proxy", resending}:            outlastedByRestart,
}

// check returns the violations in t, and an error for each cell in which idemproxy failed too many
// operations.
func (t *table) check(o options) error {
	var errs []error
	for _, results := range t.results {
		for _, r := range results {
			errs = append(errs, r.violations)
			if r.subject.proxy != idemproxy {
				continue
			}
			name := t.library.name + " / " + r.fault.title + " / " + r.subject.title
			if limit := lossLimit * t.rounds; r.lost > limit {
				errs = append(errs, fmt.Errorf("%s: %d operations that were not in flight failed permanently, and the limit is %d", name, r.lost, limit))
			}
			limit := knownMisses[position{t.library, r.fault.title, r.subject}] * t.rounds
			if n := r.misses(results[0]); n > limit && !o.short {
				errs = append(errs, fmt.Errorf("%s: the target was missed by %d, and the limit is %d", name, n, limit))
			}
		}
	}
	return errors.Join(errs...)
}

// misses counts the failed operations that were not in flight, and that succeeded in baseline, the
// cell without a proxy. The cells of a row start the same operations at the same times.
func (r result) misses(baseline result) (n int) {
	for number, inFlight := range r.failures {
		if _, failsAnyway := baseline.failures[number]; !inFlight && !failsAnyway {
			n++
		}
	}
	return n
}
