package main

import (
	"errors"
	"fmt"
)

// A position identifies a cell in the tables.
type position struct {
	library *library
	fault   string // the title
	subject subject
}

// The limits in this file are numbers of operations per outage. If a run exceeds one, fix the cause
// instead of raising the limit.

// These limits are allowances, taken from measurements. Each comment gives the cause of the misses,
// but the number doesn't follow from that cause.
const (
	// The service rejects a few requests before the proxy has learned its capacity. A saturated
	// machine loses more, so measure this row on an idle one.
	rejectedInSpike = 6
	// A resend doesn't wait for the learned limit, and stripe-go gives up after three rejections.
	resentInSpike = 2
	// The backlog's first key reaches a service that is still starting. So do the keys that arrive
	// while the first probe runs.
	sentBeforeStart = 3
	// A 500 makes no key wait, so the next key can arrive before its probe has failed.
	sentDuringProbe = 1
	// Where the proxy only passes errors on, stripe-go's random delay of up to 250 ms decides which
	// operations outlast the outage. At least once and exactly once never wait for a streak of
	// 500s, and a 502 that releases its key starts no probe of /.
	decidedByJitter = 5
	// stripe-go can give up after 1.25 seconds, before a killed proxy has started again. systemd
	// waits for one second, and the proxy then needs time to start.
	outlastedByRestart = 2
)

// These limits follow from the design of the proxy and of the test.
const (
	// Three 500s make a streak. Before the database is back, two trials can fail, each beside a key
	// that has just arrived.
	sentInStreak = 3 + 2*2
	// On a quiet site, only an outage's last operation can outlast it by retrying. At most once
	// replays its 500, and with the other policies, the library's random delay decides.
	lastOfQuietOutage = 1

	// lossLimit applies to the operations that fail permanently although they were not in flight,
	// also with -short. It is half a second of traffic, which gives the proxy time to detect an
	// outage on a busy machine. An undetected outage lasts at least two seconds, so it exceeds the
	// limit. If the fault is in the proxy or its store, the limit is zero; see cell.violation.
	lossLimit = rate / 2
)

// lossLimit returns the limit for the row. On a quiet site, the probe fails before the next key
// arrives. Without a health path, every key of the outage is a trial.
func (f fault) lossLimit() int {
	switch {
	case !f.quiet:
		return lossLimit
	case f.remedy == healthPath:
		return 0
	default:
		return int(quietDowntime / quietInterval)
	}
}

// knownMisses holds the cells that may miss the target, and their limits. The comment on
// each limit must give the cause. With stripe-go's misses under at least once or exactly once, and
// after a killed proxy, a later retry succeeds.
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
	{stripeGo, quietOutage, holding}:                           lastOfQuietOutage,
	{stripeGo, quietOutage, releasing}:                         lastOfQuietOutage,
	{stripeGo, quietOutage, resending}:                         lastOfQuietOutage,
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
			if limit := r.fault.lossLimit() * t.rounds; r.lost > limit {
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
