// Command bench compares idemproxy with other reverse proxies in front of the same upstream. With
// -write, it updates docs/concepts/performance.md, its chart, README.md, and the README in this
// directory, which describes the method.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	switch { // internal subcommands for child processes
	case len(args) == 2 && args[0] == "upstream":
		return serve(args[1], newUpstream())
	case len(args) == 3 && args[0] == "bare":
		return serve(args[1], newBareProxy(args[2]))
	case len(args) == 3 && args[0] == "relay":
		return relay(args[1], args[2])
	}
	b, err := parse(args)
	if err != nil {
		return err
	}
	if b.write { // fail now rather than after a ten-minute run
		if err := checkMarkers("."); err != nil {
			return err
		}
	}
	defer b.stop()
	return b.run(ctx)
}

// run measures and reports the subjects, and then the fleet.
func (b *bench) run(ctx context.Context) error {
	if err := b.prepare(ctx); err != nil {
		return err
	}
	if len(b.subjects) > 0 {
		if err := b.measure(ctx); err != nil {
			return err
		}
		if err := b.report(); err != nil {
			return err
		}
	}
	if b.fleet == nil {
		return nil
	}
	b.stopFrom(1) // all but the upstream
	return b.runFleet(ctx)
}

func parse(args []string) (*bench, error) {
	b := &bench{}
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	only := flags.String("only", "", "subjects to measure in addition to the bare proxy, such as unguarded,memory; or fleet, for many instances on one store (default: all)")
	flags.Func("baseline", "another idemproxy `binary` to measure in the same rounds; may be repeated", b.addBaseline)
	flags.IntVar(&b.rounds, "rounds", fullRounds, "number of rounds")
	flags.DurationVar(&b.time, "time", time.Second, "duration of one measurement")
	flags.IntVar(&b.records, "records", million, "number of records to preload into the \"full\" subject and the fleet's Redis")
	flags.BoolVar(&b.detail, "detail", false, "with -only, also measure added latency, compression, and storage per key")
	flags.BoolVar(&b.write, "write", false, "update "+page+", its chart, "+readme+" and "+details)
	if err := flags.Parse(args); err != nil {
		return nil, err
	}

	switch {
	case flags.NArg() > 0:
		return nil, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case b.rounds < 1 || b.records < 1:
		return nil, errors.New("-rounds and -records must be at least 1")
	case b.time < 100*time.Millisecond || b.time > 20*time.Second:
		return nil, errors.New("-time must be between 100ms and 20s, because records expire after a minute")
	case *only == "fleet" && len(b.baselines) > 0:
		return nil, errors.New("the fleet runs only the current source; remove -baseline")
	case *only == "fleet":
		b.fleet = newFleet(b)
		return b, nil
	case *only == "" && len(b.baselines) == 0:
		b.fleet = newFleet(b)
	case b.write:
		return nil, errors.New("-write publishes all subjects of the current source; remove -only and -baseline")
	}

	b.detail = b.detail || *only == ""
	chosen, err := choose(subjects(b.records), *only)
	b.subjects = withBaselines(chosen, b.baselines)
	return b, err
}

func (b *bench) addBaseline(path string) error {
	program, err := filepath.Abs(path)
	if err == nil {
		_, err = exec.LookPath(program)
	}
	b.baselines = append(b.baselines, program)
	return err
}

// choose returns the bare proxy and the subjects in a comma-separated list of names. An empty list
// selects all subjects.
func choose(all []*subject, list string) ([]*subject, error) {
	if list == "" {
		return all, nil
	}
	var known []string
	for _, s := range all {
		known = append(known, s.name)
	}
	names := strings.Split("bare,"+list, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("-only: unknown subject %q; choose from %s", name, strings.Join(known, ", "))
		}
	}
	return slices.DeleteFunc(all, func(s *subject) bool { return !slices.Contains(names, s.name) }), nil
}
