// Command faults counts the operations of a retrying client that are duplicated or fail when
// something breaks, with no proxy, behind Caddy, and behind idemproxy. With -write, it updates the
// tables in README.md and in the README in this directory, which describes the method and when the
// command fails.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"idemproxy/test/support/testenv"
)

// parallelRows limits the number of rows that run concurrently, to avoid overloading two cores.
const parallelRows = 4

// options holds the command's flags, and the version that it measures.
type options struct {
	rounds       int
	short, write bool
	rows         string // selects the rows whose titles contain it
	version      string
}

// A table has a row for each fault and a column for each subject, of which the first is no proxy.
type table struct {
	library  *library
	rounds   int // outages in each cell
	faults   []fault
	subjects []subject
	results  [][]result // by row and column
}

// shortSpikes is the number of spikes with -short. A busy machine can make one of them costly.
const shortSpikes = 3

// tables returns the empty tables to measure.
func (o options) tables() []*table {
	selected := func(keep func(fault) bool) []fault {
		return slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return !keep(f) || !strings.Contains(f.title, o.rows) })
	}
	withoutCaddy := []subject{direct, holding, releasing, resending}
	busy := selected(func(f fault) bool { return !f.quiet })
	tables := []*table{
		{library: stripeGo, rounds: o.rounds, faults: busy, subjects: []subject{direct, retrying, holding, releasing, resending}},
		{library: azcore, rounds: o.rounds, faults: busy, subjects: withoutCaddy},
		{library: stripeGo, rounds: o.rounds, faults: selected(func(f fault) bool { return f.quiet }), subjects: withoutCaddy},
	}
	if o.short {
		tables = []*table{
			{library: stripeGo, rounds: 1, faults: selected(func(f fault) bool { return !f.socket && !f.spikes && !f.quiet }), subjects: withoutCaddy},
			{library: stripeGo, rounds: shortSpikes, faults: selected(func(f fault) bool { return f.spikes }), subjects: withoutCaddy},
		}
	}
	return slices.DeleteFunc(tables, func(t *table) bool { return len(t.faults) == 0 })
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if len(os.Args) == 8 && os.Args[1] == "service" { // internal subcommand for child processes
		warmUp, _ := time.ParseDuration(os.Args[6]) // formatted by startService
		occupancy, _ := time.ParseDuration(os.Args[7])
		err = serve(ctx, os.Args[2], os.Args[3], os.Args[4], os.Args[5] == "true", warmUp, occupancy)
	} else {
		var o options
		flag.IntVar(&o.rounds, "rounds", 3, "number of outages in each cell")
		flag.BoolVar(&o.short, "short", false, "run one outage or three spikes, without Caddy, the socket, the quiet site, and the second library, don't wait for leases to expire, and tolerate a busy machine")
		flag.BoolVar(&o.write, "write", false, "update the tables in "+readme+" and "+details)
		flag.StringVar(&o.rows, "rows", "", "run only the rows whose titles contain this text")
		flag.Parse()
		err = run(ctx, o)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "faults:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) (err error) {
	switch {
	case o.rounds < 1 || flag.NArg() > 0:
		return errors.New("usage: faults [-rounds N] [-rows TEXT] [-short] [-write], with at least one round")
	case o.write && (o.short || o.rows != ""):
		return errors.New("-write needs the full tables, so it cannot be combined with -short or -rows")
	case len(o.tables()) == 0:
		return fmt.Errorf("no row's title contains %q", o.rows)
	}
	if o.version, err = testenv.SourceVersion(); err != nil {
		return err
	}
	tables := o.tables()
	// Find or build the proxies first, so that compiling does not disturb a running row.
	for _, s := range tables[0].subjects[1:] {
		if _, err := s.proxy.path(); err != nil {
			return err
		}
	}
	for _, t := range tables {
		if err := t.fill(ctx, o); err != nil {
			return cmp.Or(ctx.Err(), err)
		}
	}
	return report(tables, o)
}

// fill measures every row of t.
func (t *table) fill(ctx context.Context, o options) error {
	database, err := testenv.LaunchPostgres()
	if err != nil {
		return err
	}
	defer database.Close()
	t.results = make([][]result, len(t.faults))
	return errors.Join(
		t.fillRows(ctx, o, database, parallelRows, func(f fault) bool { return !f.spikes && !f.killsProxy }),
		// A spike keeps the machine busy, which would prolong the outages of other rows.
		t.fillRows(ctx, o, database, parallelRows, func(f fault) bool { return f.spikes }),
		// These rows run alone, because load from other rows delays the restart by seconds.
		t.fillRows(ctx, o, database, 1, func(f fault) bool { return f.killsProxy }),
	)
}

// fillRows measures the selected rows of t. It runs up to limit rows concurrently.
func (t *table) fillRows(ctx context.Context, o options, database *testenv.Postgres, limit int, selected func(fault) bool) error {
	slots := make(chan struct{}, limit)
	return concurrently(t.faults, func(i int, f fault) (err error) {
		if !selected(f) {
			return nil
		}
		slots <- struct{}{}
		defer func() { <-slots }()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		began := time.Now()
		t.results[i], err = t.measure(ctx, i, database, o)
		fmt.Printf("%s / %s: %.0f s\n", t.library.name, f.title, time.Since(began).Seconds())
		return err
	})
}
