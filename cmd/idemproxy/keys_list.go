package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

// keysAtOnce is how many keys are asked for at a time.
const keysAtOnce = 500

func newKeysList() *cobra.Command {
	var k keysFlags
	var f filterFlags
	var limit int
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the keys that are known",
		Long: `List the keys that are known, the oldest first and by their hashes: the keys themselves
are nowhere. It reads the store page by page and holds nobody up. With --json each line
is an object. Standard error has how many there are, by state, cause and route.

By --route only what is known to be of the route is listed; --older-than goes by the clock
of the proxy that claimed the key or recorded its response.`,
		Example: "  idemproxy keys list -c idemproxy.yaml --state unknown --older-than 1h",
		Args:    nothingEmpty,
		RunE: running(func(cmd *cobra.Command, _ []string) error {
			filter, err := f.filter(cmd, k.route, dedup.KeyStates()...)
			if err != nil {
				return err
			}
			if limit < 0 {
				return usageError{errors.New("--limit: must not be negative")}
			}
			cfg, err := k.load()
			if err != nil {
				return err
			}
			if k.route != "" && k.control == "" {
				if _, err := k.rule(cfg); err != nil { // its keys may outlive a route
					fmt.Fprintln(cmd.ErrOrStderr(), "idemproxy: warning:", err)
				}
			}
			return k.withAPI(cfg, func(api keysAPI) error { return listKeys(cmd, api, filter, limit, k.json) })
		}),
	}
	k.addCommon(cmd, "only keys of the route of this `name`")
	f.addState(cmd, dedup.KeyStates()...)
	f.add(cmd)
	cmd.Flags().IntVar(&limit, "limit", 1000, "list only so many, the oldest; 0 means all")
	return cmd
}

func listKeys(cmd *cobra.Command, api keysAPI, f keyadmin.Filter, limit int, asJSON bool) error {
	keys, all, err := oldestKeys(cmd.Context(), api, f, limit)
	if err != nil {
		return err
	}
	out := cmd.OutOrStdout()
	for i, k := range keys {
		if asJSON {
			err = json.NewEncoder(out).Encode(k)
		} else {
			err = printLine(out, k, i == 0)
		}
		if err != nil {
			return err
		}
	}
	if n := all.total(); n > len(keys) {
		fmt.Fprintf(cmd.ErrOrStderr(), "The oldest %d of %d keys are listed. Say more exactly which are meant, or list all with --limit 0.\n", len(keys), n)
	}
	if !asJSON && all.total() > 1 {
		fmt.Fprintln(cmd.ErrOrStderr(), all)
	}
	return nil
}

// oldestKeys returns the oldest keys that are meant, in their order, and counts all. Beyond the limit (0: none)
// it keeps none, however many there are.
func oldestKeys(ctx context.Context, api keysAPI, f keyadmin.Filter, limit int) ([]keyadmin.KeyDetails, keyCounts, error) {
	var keys []keyadmin.KeyDetails
	all := keyCounts{}
	limit = cmp.Or(limit, math.MaxInt)
	for cursor, more := "", true; more; {
		page, err := api.List(ctx, f, cursor, keysAtOnce)
		if err != nil {
			return nil, nil, err
		}
		keys, cursor, more = append(keys, page.Keys...), page.Next, page.Next != ""
		if !more || len(keys)/2 > max(limit, keysAtOnce) {
			keys = inOrder(keys)
			kept := min(limit, len(keys))
			all.add(keys[kept:])
			keys = keys[:kept]
		}
	}
	all.add(keys)
	return keys, all, nil
}

// inOrder sorts keys by their age, those of unknown age last. A store that rearranges itself names some twice:
// each stays once.
func inOrder(keys []keyadmin.KeyDetails) []keyadmin.KeyDetails {
	slices.SortStableFunc(keys, func(a, b keyadmin.KeyDetails) int {
		if a.Since.IsZero() != b.Since.IsZero() {
			return b.Since.Compare(a.Since)
		}
		return a.Since.Compare(b.Since)
	})
	seen := make(map[driver.ID]bool, len(keys))
	return slices.DeleteFunc(keys, func(k keyadmin.KeyDetails) bool {
		again := seen[k.ID]
		seen[k.ID] = true
		return again
	})
}

// keyCounts is how many keys there are, by what they have in common.
type keyCounts map[string]int

func (c keyCounts) add(keys []keyadmin.KeyDetails) {
	for _, k := range keys {
		kind := string(k.State)
		if k.State == dedup.KeyUnknown {
			kind += " (" + cmp.Or(plain(k.Cause), keyadmin.NoCause) + ")"
		}
		c[kind+" of "+cmp.Or(plain(k.Route), "no known route")]++
	}
}

func (c keyCounts) total() (n int) {
	for _, count := range c {
		n += count
	}
	return n
}

// String names the commonest.
func (c keyCounts) String() string {
	kinds := slices.SortedFunc(maps.Keys(c), func(a, b string) int { return cmp.Or(c[b]-c[a], strings.Compare(a, b)) })
	const most = 8
	var parts []string
	for _, kind := range kinds[:min(most, len(kinds))] {
		parts = append(parts, fmt.Sprint(c[kind], " ", kind))
	}
	if len(kinds) > most {
		parts = append(parts, fmt.Sprint("others of ", len(kinds)-most, " kinds"))
	}
	return fmt.Sprintf("%d keys: %s", c.total(), strings.Join(parts, ", "))
}

// printLine prints a key as a line of a table, with a hyphen for what is not known.
func printLine(w io.Writer, k keyadmin.KeyDetails, first bool) error {
	const line = "%-43s  %-11s  %-10s  %10s  %10s  %10s  %6s  %9s  %-20s  %s\n"
	if first {
		fmt.Fprintf(w, line, "KEY_HASH", "STATE", "CAUSE", "AGE", "LEASE LEFT", "TTL LEFT", "STATUS", "BYTES", "ROUTE", "REPLICA")
	}
	known := func(s string) string { return cmp.Or(s, "-") }
	if k.NotStored {
		k.Cause = "" // it has several words
	}
	_, err := fmt.Fprintf(w, line, k.ID, k.State, known(plain(k.Cause)), known(age(k)), known(left(k.LeaseLeft)), known(left(k.TTLLeft)), known(status(k)),
		fmt.Sprint(k.Size), known(plain(k.Route)), known(plain(k.Replica)))
	return err
}
