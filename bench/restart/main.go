// Command restart counts the operations that are duplicated or fail when a service restarts under load,
// with no proxy, behind Caddy, and behind idemproxy. With -write, it updates the table in README.md. See
// docs/concepts/performance.md for the method.
//
// It exits with status 1 if idemproxy duplicates an operation, if resend loses one, or if hold loses one
// that was not in flight when a restart's first error arrived.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if len(os.Args) == 5 && os.Args[1] == "service" { // internal subcommand for child processes
		err = serve(ctx, os.Args[2], os.Args[3], os.Args[4] == "true")
	} else {
		restarts := flag.Int("restarts", 3, "number of restarts in each cell of the table")
		write := flag.Bool("write", false, "update the table in "+readme)
		withCaddy := flag.Bool("caddy", true, "include Caddy, in the version that make restart-table builds")
		flag.Parse()
		err = run(ctx, *restarts, *write, *withCaddy)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "restart:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, restarts int, write, withCaddy bool) error {
	if restarts < 1 || flag.NArg() > 0 {
		return errors.New("usage: restart [-restarts N] [-write] [-caddy=false], where N is at least 1")
	}
	chosen := slices.Clone(subjects)
	if !withCaddy {
		if write {
			return errors.New("-write needs every subject, so it cannot be combined with -caddy=false")
		}
		chosen = slices.DeleteFunc(chosen, func(s subject) bool { return s.proxy == caddy })
	}
	var cells []*cell
	defer func() {
		for _, c := range cells {
			c.stop()
		}
	}()
	for _, e := range events {
		for _, s := range chosen {
			c := &cell{event: e, subject: s}
			cells = append(cells, c)
			if err := c.start(ctx); err != nil {
				return fmt.Errorf("start %v: %w", c, err)
			}
		}
	}
	results, err := measure(ctx, cells, newSchedule(restarts))
	if err != nil {
		return err
	}
	return report(results, restarts, write)
}

// measure runs all cells concurrently on the same schedule.
func measure(ctx context.Context, cells []*cell, s schedule) ([]result, error) {
	results, errs := make([]result, len(cells)), make([]error, len(cells))
	var wg sync.WaitGroup
	for i, c := range cells {
		wg.Go(func() {
			var err error
			if results[i], err = c.run(ctx, s); err != nil {
				errs[i] = fmt.Errorf("%v: %w", c, err)
			}
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return results, errors.Join(errs...)
}
