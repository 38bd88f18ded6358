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

// publishedMisses holds the number of operations per outage by which a cell may miss the target.
// The section "Known misses" of README.md in this directory must explain each entry.
var publishedMisses = map[position]int{
	{azcore, "Traffic spike", holding}:                         6,
	{stripeGo, "Traffic spike", holding}:                       6,
	{stripeGo, "Traffic spike", resending}:                     1,
	{azcore, "Service starts slowly", holding}:                 3,
	{stripeGo, "Service starts slowly", holding}:               3,
	{stripeGo, "Service restarts behind nginx", releasing}:     5,
	{azcore, "Database restarts, with `health_path`", holding}: 1,
	{stripeGo, "`kill -9` of the proxy", holding}:              2,
	{stripeGo, "`kill -9` of the proxy", releasing}:            2,
	{stripeGo, "`kill -9` of the proxy", resending}:            2,
}

// lossLimit is the number of operations per outage that may fail permanently although they were not
// in flight. The limit is half a second of traffic, which gives the proxy time to detect an outage
// on a busy machine. An undetected outage lasts at least two seconds, so it exceeds the limit. The
// limit also applies with -short. If the fault is in the proxy or its store, the limit is zero; see
// cell.violation.
const lossLimit = rate / 2

// lossLimit returns the limit for f. A busy machine delays the rejections from which the proxy
// learns, so with -short, a spike may lose half of the 60 operations that it would lose without a
// limit.
func (f fault) lossLimit(o options) int {
	if f.spikes && o.short {
		return 30
	}
	return lossLimit
}

// check returns the violations in t, and an error for each cell in which idemproxy failed too many
// operations.
func (t *table) check(o options) error {
	var errs []error
	for _, results := range t.results {
		for _, r := range results {
			errs = append(errs, r.violations)
			if r.subject.proxy != idemproxy || r.fault.goesUnnoticed {
				continue
			}
			name := t.library.name + " / " + r.fault.title + " / " + r.subject.title
			if limit := r.fault.lossLimit(o) * o.rounds; r.lost > limit {
				errs = append(errs, fmt.Errorf("%s: %d operations that were not in flight failed permanently, and the limit is %d", name, r.lost, limit))
			}
			limit := publishedMisses[position{t.library, r.fault.title, r.subject}] * o.rounds
			if n := r.misses(results[0]); n > limit && !o.short {
				errs = append(errs, fmt.Errorf("%s: the target was missed by %d, and the limit is %d; "+
					"fix the cause, or explain it in %s and add it to publishedMisses", name, n, limit, details))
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
