// Command chaos runs replicas of the real program on real stores, breaks everything around them, and
// judges afterwards what clients and the upstream saw. It fails if a key was executed twice, a response
// changed, a key stayed refused, or a response was forgotten. docs/chaos.md tells more.
//
// A run on a store has three parts. Clients send operations while the nemesis works. Then everything is
// repaired, and each key is asked for until it is settled. Then the judge reads the history of each key.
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
)

const defaultStores = "memory,file,redis,postgres"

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
	if len(args) == 4 && args[0] == "upstream" { // what this program starts itself as
		return serveUpstream(ctx, args[1], args[2], args[3])
	}
	var o options
	flags := flag.NewFlagSet("chaos", flag.ContinueOnError)
	names := flags.String("store", defaultStores, "the stores to run on, four at a time; or all. docs/chaos.md lists them")
	flags.DurationVar(&o.time, "time", 2*time.Minute, "how long clients send new keys on each store")
	flags.IntVar(&o.keys, "keys", 0, "the fewest keys for each store that keeps the guarantee; extends -time")
	flags.IntVar(&o.faults, "faults", 0, "the fewest faults for each store that keeps the guarantee; extends -time")
	flags.Uint64Var(&o.seed, "seed", rand.Uint64N(1_000_000), "fixes the order and length of faults, but not which requests they hit; the default is random")
	write := flags.Bool("write", false, "write the figures to docs/chaos.md and docs/guarantees.md")
	selftest := flags.Bool("selftest", false, "test the judge, with programs that have faults")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if *selftest && (*write || *names != defaultStores) {
		return errors.New("-selftest chooses its stores and writes nothing: leave out -store and -write")
	}
	stores, err := storagesNamed(*names)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "idemproxy-chaos-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	fmt.Println("The seed is", o.seed)
	if *selftest {
		return o.selftest(ctx, dir)
	}
	o.program = filepath.Join(dir, "idemproxy")
	if err := build(ctx, o.program); err != nil {
		return err
	}
	return o.runAll(ctx, stores, *write)
}

// storagesNamed returns those of a list with commas.
func storagesNamed(list string) (named []storage, err error) {
	all := storages()
	if list == "all" {
		return all, nil
	}
	var names []string
	for _, s := range all {
		names = append(names, s.name)
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			return nil, fmt.Errorf("-store: no %q; there are %s", name, strings.Join(names, ", "))
		}
		named = append(named, all[i])
	}
	return named, nil
}

// runAll runs on each store, and reports each verdict when it is there.
func (o options) runAll(ctx context.Context, stores []storage, write bool) error {
	commit, err := headCommit()
	if err != nil && write {
		return err
	}
	var writing sync.Mutex
	return fourAtATime(stores, func(s storage) error {
		o := o
		if o.storage = s; !s.atMostOnce() && o.keys+o.faults > 0 {
			fmt.Printf("%s gives up the guarantee: it runs for -time, whatever -keys and -faults say\n", s.name)
			o.keys, o.faults = 0, 0
		}
		fmt.Printf("%s: runs for at least %v\n", s.name, o.time)
		v, err := o.run(ctx)
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("%s was interrupted: nothing was judged", s.name)
		}
		if err == nil {
			writing.Lock()
			defer writing.Unlock()
			fmt.Println(v)
			if err = v.err(); write {
				err = errors.Join(err, v.write(commit))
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

// fourAtATime does several runs at once, since most of a run is waiting. One that fails ends no other.
func fourAtATime[T any](all []T, do func(T) error) error {
	errs := make([]error, len(all))
	var runs errgroup.Group
	runs.SetLimit(4)
	for i, one := range all {
		runs.Go(func() error {
			errs[i] = do(one)
			return nil
		})
	}
	_ = runs.Wait()
	return errors.Join(errs...)
}
