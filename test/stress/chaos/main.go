// Command chaos runs real idemproxy instances against real stores, injects faults, and then checks
// what the clients and the upstream observed. It fails if a key was executed twice, a response
// changed, a key stayed rejected, or a response was lost. See test/stress/chaos/README.md for
// details.
//
// A run has three phases. First, clients send operations while the nemesis injects faults. Next,
// all faults are repaired, and each key is retried until it reaches a final state. Finally, the
// checker verifies each key's history.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"idemproxy/test/support/testenv"
)

const defaultStores = "memory,file,redis,postgres,redis-resend"

const soakFlags = "-store safe -time 5m -keys 100000 -faults 500 -write"

// maxRuns limits the number of concurrent runs.
const maxRuns = 5

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := command(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "chaos:", err)
		os.Exit(1)
	}
}

func command(ctx context.Context, args []string) error {
	if len(args) == 5 && args[0] == "upstream" { // internal subcommand for the upstream process
		return serveUpstream(ctx, args[1], args[2], args[3], args[4])
	}

	isolated := len(args) > 0 && args[0] == isolatedCommand
	if isolated {
		args = args[1:]
		if err := prepareNamespace(); err != nil {
			return err
		}
	}

	var o options
	flags := flag.NewFlagSet("chaos", flag.ContinueOnError)
	names := flags.String("store", defaultStores, "comma-separated stores to test, or safe, or all; five run concurrently (see test/stress/chaos/README.md)")
	flags.DurationVar(&o.time, "time", 2*time.Minute, "how long clients send new keys on each store")
	flags.IntVar(&o.keys, "keys", 0, "minimum number of keys for each store; extends -time")
	flags.IntVar(&o.faults, "faults", 0, "minimum number of faults for each store; extends -time")
	flags.Uint64Var(&o.seed, "seed", rand.Uint64N(1_000_000), "determines the order and duration of faults, but not which requests they hit; random by default")
	flags.IntVar(&o.clients, "clients", 256, "number of concurrent clients for each store; they spend most of their time waiting")
	flags.StringVar(&o.storeFault, "store-fault", "", "inject only the store faults whose names contain this text, such as failover")
	write := flags.Bool("write", false, "write the results to test/stress/chaos/README.md")
	soak := flags.Bool("soak", false, "the run before a release, which takes hours: "+soakFlags+", unless other flags override them")
	selftest := flags.Bool("selftest", false, "verify that the checker detects mutants (builds with deliberate bugs)")
	filter := flags.String("mutant", "", "with -selftest, try only the mutants whose names contain this text")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *soak {
		_ = flags.Parse(append(strings.Fields(soakFlags), args...)) // args have been parsed once
	}

	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if *selftest && (*write || *names != defaultStores) {
		return errors.New("-selftest can't be combined with -store or -write")
	}
	if o.storeFault != "" && (*write || *selftest) {
		return errors.New("-store-fault can't be combined with -selftest or -write")
	}
	var selected []mutant
	if *selftest {
		if selected, *names = mutantsNamed(*filter); len(selected) == 0 {
			return fmt.Errorf("-mutant: no name contains %q; see test/stress/chaos/selftest.go", *filter)
		}
	}
	stores, err := storagesNamed(*names)
	if err != nil {
		return err
	}
	if !isolated && slices.ContainsFunc(stores, func(s storage) bool { return s.ha != nil }) {
		return isolate(ctx, args)
	}

	dir, err := os.MkdirTemp("", "idemproxy-chaos-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	fmt.Println("seed:", o.seed)
	if *selftest {
		return o.selftest(ctx, dir, selected)
	}

	if o.version, err = testenv.SourceVersion(); err != nil {
		return err
	}
	o.program = filepath.Join(dir, "idemproxy")
	if err := testenv.Build(ctx, o.program); err != nil {
		return err
	}
	return o.runAll(ctx, stores, *write)
}

// storagesNamed returns the store configurations named in a comma-separated list. The list "all"
// selects every configuration, and "safe" those that guarantee at-most-once execution.
func storagesNamed(list string) (named []storage, err error) {
	all := storages()
	switch list {
	case "all":
		return all, nil
	case "safe":
		return slices.DeleteFunc(all, func(s storage) bool { return !s.atMostOnce() }), nil
	}
	var names []string
	for _, s := range all {
		names = append(names, s.name)
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			return nil, fmt.Errorf("-store: unknown store %q; valid names are %s", name, strings.Join(names, ", "))
		}
		named = append(named, all[i])
	}
	return named, nil
}

// runAll tests each store and prints each result as soon as it is available. If write is true, it
// also updates the result tables in the documentation.
func (o options) runAll(ctx context.Context, stores []storage, write bool) error {
	var writing sync.Mutex
	return concurrently(stores, func(s storage) error {
		o := o
		o.storage = s
		fmt.Printf("%s: running for at least %v\n", s.name, o.time)
		v, err := o.run(ctx)
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("%s was interrupted before its histories were checked", s.name)
		}
		if err == nil {
			writing.Lock()
			defer writing.Unlock()
			fmt.Println(v)
			if err = v.err(); write {
				err = errors.Join(err, v.write())
			}
		}
		if err != nil {
			fmt.Printf("%s FAILED: %v\n", s.name, err)
			return fmt.Errorf("%s failed with seed %d", s.name, o.seed)
		}
		fmt.Println(s.name, "passed")
		return nil
	})
}

// concurrently calls do for each element. It makes up to maxRuns calls at a time, because a run
// spends most of its time waiting. A failure doesn't cancel the other calls.
func concurrently[T any](all []T, do func(T) error) error {
	errs := make([]error, len(all))
	var runs errgroup.Group
	runs.SetLimit(maxRuns)
	for i, one := range all {
		runs.Go(func() error {
			errs[i] = do(one)
			return nil
		})
	}
	_ = runs.Wait()
	return errors.Join(errs...)
}
