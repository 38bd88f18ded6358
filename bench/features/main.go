// Command features measures what each of idemproxy's features costs, at two sizes a factor of ten
// apart, and prints a table. It drives the real binary as a user does, and fails if a cost has
// doubled relative to its baseline. See the README in this directory.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"

	"idemproxy/test/support/testenv"
)

func main() {
	serveFloorIfRequested()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "features:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("features", flag.ContinueOnError)
	program := flags.String("program", "", "the idemproxy `binary` to measure (default: build the current source)")
	only := flags.String("only", "", "measure only the features whose names match this `regexp`")
	scale := flags.Float64("scale", 1, "multiply every size by this `factor`")
	write := flags.Bool("write", false, "write the ratios to "+ratiosFile+", unless one has doubled")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if !(*scale > 0) {
		return errors.New("-scale must be positive")
	}
	if *write && (*program != "" || *scale != 1) {
		return errors.New("-write publishes the current source at the usual sizes, so remove -program and -scale")
	}
	chosen, err := choose(*only)
	if err != nil {
		return err
	}

	if *program == "" {
		*program, err = testenv.Binary()
	} else {
		*program, err = filepath.Abs(*program)
	}
	if err != nil {
		return err
	}

	if *write {
		return printAndPublish(ctx, out, *program, chosen)
	}
	_, err = printTable(ctx, out, *program, chosen, *scale)
	return err
}

// printAndPublish is like printTable, and then writes the ratios unless one has doubled.
func printAndPublish(ctx context.Context, out io.Writer, program string, chosen []feature) error {
	root, err := testenv.Repository()
	if err != nil {
		return err
	}
	version, err := testenv.SourceVersion()
	if err != nil {
		return err
	}

	measured, err := printTable(ctx, out, program, chosen, 1)
	if err != nil {
		return err
	}
	return publish(filepath.Join(root, ratiosFile), measured, version)
}

// printTable measures the features and prints their rows. Its error names each ratio that has
// doubled.
func printTable(ctx context.Context, out io.Writer, program string, chosen []feature, scale float64) ([]measurement, error) {
	fmt.Fprint(out, tableHeader)
	var measured []measurement
	var doubled []error
	for _, f := range chosen {
		small := max(1, int(float64(f.size)*scale))
		for _, size := range []int{small, 10 * small} {
			r, err := measureRow(ctx, program, f, size)
			if err != nil {
				return nil, fmt.Errorf("%s, %d %s: %w", f.name, size, f.unit, err)
			}
			fmt.Fprint(out, tableRow(f, size, r))
			measured = append(measured, measurement{f, size, r})
			doubled = append(doubled, checkRatio(f, size, r))
		}
	}
	return measured, errors.Join(doubled...)
}

// choose returns the features whose names match a regular expression.
func choose(only string) (chosen []feature, err error) {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return nil, fmt.Errorf("-only: %w", err)
	}
	var names []string
	for _, f := range features() {
		names = append(names, f.name)
		if pattern.MatchString(f.name) {
			chosen = append(chosen, f)
		}
	}
	if chosen == nil {
		return nil, fmt.Errorf("-only: no feature matches %q; the names are %v", only, names)
	}
	return chosen, nil
}

// measureRow is like measure, but if the ratio seems to have doubled, it returns the median of
// three results. One disturbed measurement therefore can't fail the run.
func measureRow(ctx context.Context, program string, f feature, size int) (result, error) {
	first, err := measure(ctx, program, f, size)
	if err != nil || checkRatio(f, size, first) == nil {
		return first, err
	}

	results := []result{first}
	for range 2 {
		r, err := measure(ctx, program, f, size)
		if err != nil {
			return result{}, err
		}
		results = append(results, r)
	}
	slices.SortFunc(results, func(a, b result) int { return cmp.Compare(a.ratio(), b.ratio()) })
	return results[1], nil
}

// measure measures a feature at one size, with its own processes and files.
func measure(ctx context.Context, program string, f feature, size int) (result, error) {
	l, err := newLab(ctx, program)
	if err != nil {
		return result{}, err
	}
	defer l.close()
	return f.measure(l, size)
}
