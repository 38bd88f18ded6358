package keys

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"idemproxy/cmd/idemproxy/internal/cli"
	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

// pageSize is the number of keys per store or control API call.
const pageSize = 500

func newListCommand() *cobra.Command {
	var k keyFlags
	var f filterFlags
	var limit int
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List keys",
		Long: `List keys, oldest first.

Keys are shown as hashes, because the keys themselves are never stored. The store is
read in pages, so listing does not block requests. Totals by state, cause, and route
are printed to standard error. With --json, each line of output is a JSON object.

The --route filter also excludes keys whose route is unknown. A key's age is based on the
clock of the instance that claimed the key or recorded its response.`,
		Example: `  # List unknown outcomes that are more than an hour old
  idemproxy keys list -c idemproxy.yaml --state unknown --older-than 1h`,
		Args: noEmptyFlags,
		RunE: func(cmd *cobra.Command, _ []string) error {
			filter, err := f.filter(cmd, k.route, dedup.KeyStates()...)
			if err != nil {
				return err
			}
			if limit < 0 {
				return cli.Usagef("--limit must not be negative")
			}
			cfg, err := k.Load()
			if err != nil {
				return err
			}
			if k.route != "" && k.control == "" {
				if _, err := k.rule(cfg); err != nil { // only warn, because the keys of a deleted route may still exist
					fmt.Fprintln(cmd.ErrOrStderr(), "idemproxy: warning:", err)
				}
			}
			return k.withAPI(cfg, func(api keysAPI) error { return listKeys(cmd, api, filter, limit, k.json) })
		},
	}
	k.addCommon(cmd, "filter by route `name`")
	f.addState(cmd, dedup.KeyStates()...)
	f.add(cmd)
	cmd.Flags().IntVar(&limit, "limit", 1000, "maximum number of keys to list, or 0 for all")
	return cmd
}

func listKeys(cmd *cobra.Command, api keysAPI, f keyadmin.Filter, limit int, asJSON bool) error {
	keys, counts, err := oldestKeys(cmd.Context(), api, f, limit)
	if err != nil {
		return err
	}
	out := cmd.OutOrStdout()
	for i, k := range keys {
		if asJSON {
			err = json.NewEncoder(out).Encode(k)
		} else {
			err = printRow(out, k, i == 0)
		}
		if err != nil {
			return err
		}
	}
	if n := counts.total(); n > len(keys) {
		fmt.Fprintf(cmd.ErrOrStderr(), "Showing the oldest %d of %d keys. Add filters, or use --limit 0 to list all.\n", len(keys), n)
	}
	if !asJSON && counts.total() > 1 {
		fmt.Fprintln(cmd.ErrOrStderr(), counts)
	}
	return nil
}

// oldestKeys returns up to limit keys that match f, oldest first, and counts all
// matches. Memory use is proportional to limit. A limit of 0 means no limit.
func oldestKeys(ctx context.Context, api keysAPI, f keyadmin.Filter, limit int) ([]keyadmin.KeyDetails, keyCounts, error) {
	var keys []keyadmin.KeyDetails
	counts := keyCounts{}
	limit = cmp.Or(limit, math.MaxInt)
	for cursor, more := "", true; more; {
		page, err := api.List(ctx, f, cursor, pageSize)
		if err != nil {
			return nil, nil, err
		}
		keys, cursor, more = append(keys, page.Keys...), page.Next, page.Next != ""
		if !more || len(keys)/2 > max(limit, pageSize) {
			keys = sortByAge(keys)
			kept := min(limit, len(keys))
			counts.add(keys[kept:])
			keys = keys[:kept]
		}
	}
	counts.add(keys)
	return keys, counts, nil
}

// sortByAge sorts keys oldest first, with keys of unknown age last. It also removes
// duplicates, which a scan can return while the store is rehashing.
func sortByAge(keys []keyadmin.KeyDetails) []keyadmin.KeyDetails {
	slices.SortStableFunc(keys, func(a, b keyadmin.KeyDetails) int {
		if a.Since.IsZero() != b.Since.IsZero() {
			return b.Since.Compare(a.Since)
		}
		return a.Since.Compare(b.Since)
	})
	seen := make(map[driver.ID]bool, len(keys))
	return slices.DeleteFunc(keys, func(k keyadmin.KeyDetails) bool {
		duplicate := seen[k.ID]
		seen[k.ID] = true
		return duplicate
	})
}

// keyCounts holds the number of keys for each combination of state, cause, and route.
type keyCounts map[string]int

func (c keyCounts) add(keys []keyadmin.KeyDetails) {
	for _, k := range keys {
		kind := string(k.State)
		if k.State == dedup.KeyUnknown {
			kind += " (" + cmp.Or(cli.Sanitize(k.Cause), keyadmin.NoCause) + ")"
		}
		c[kind+" on "+cmp.Or(cli.Sanitize(k.Route), "an unknown route")]++
	}
}

func (c keyCounts) total() (n int) {
	for _, count := range c {
		n += count
	}
	return n
}

// String returns the total number of keys and the counts of the largest groups.
func (c keyCounts) String() string {
	kinds := slices.SortedFunc(maps.Keys(c), func(a, b string) int { return cmp.Or(c[b]-c[a], strings.Compare(a, b)) })
	const maxGroups = 8
	var parts []string
	for _, kind := range kinds[:min(maxGroups, len(kinds))] {
		parts = append(parts, fmt.Sprint(c[kind], " ", kind))
	}
	if len(kinds) > maxGroups {
		parts = append(parts, fmt.Sprint("and ", len(kinds)-maxGroups, " more groups"))
	}
	return fmt.Sprintf("%d keys: %s", c.total(), strings.Join(parts, ", "))
}

// printRow prints k as a table row. For the first row, it also prints the column headers.
func printRow(w io.Writer, k keyadmin.KeyDetails, first bool) error {
	const line = "%-43s  %-11s  %-10s  %10s  %10s  %10s  %6s  %9s  %-20s  %s\n"
	if first {
		fmt.Fprintf(w, line, "KEY_HASH", "STATE", "CAUSE", "AGE", "LEASE LEFT", "TTL LEFT", "STATUS", "BYTES", "ROUTE", "REPLICA")
	}
	orDash := func(s string) string { return cmp.Or(s, "-") }
	if k.NotStored {
		k.Cause = "" // for a response that was not stored, Cause contains spaces that would break the column layout
	}
	_, err := fmt.Fprintf(w, line, k.ID, k.State, orDash(cli.Sanitize(k.Cause)), orDash(age(k)), orDash(remaining(k.LeaseLeft)), orDash(remaining(k.TTLLeft)), orDash(status(k)),
		fmt.Sprint(k.Size), orDash(cli.Sanitize(k.Route)), orDash(cli.Sanitize(k.Instance)))
	return err
}
