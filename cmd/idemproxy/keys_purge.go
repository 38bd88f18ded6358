package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

func newKeysPurge() *cobra.Command {
	var k keysFlags
	var f filterFlags
	var all, yes bool
	states := []dedup.KeyState{dedup.KeyUnknown, dedup.KeyCompleted, dedup.KeyUnreadable}
	cmd := &cobra.Command{
		Use:   "purge",
		Short: "Remove recorded responses and unknown outcomes before their time",
		Long: `Remove recorded responses and unknown outcomes before their time, of one key or of all
that are meant: the next request with such a key is executed. (What has expired goes by
itself.) Keys whose requests are being executed stay.

It asks first; without a terminal it needs --yes.`,
		Example: `  idemproxy keys purge -c idemproxy.yaml --state unknown --route payments --older-than 48h
  idemproxy keys purge -c idemproxy.yaml --route payments --key order-17 -H 'X-Account: a'`,
		Args: nothingEmpty,
		RunE: running(func(cmd *cobra.Command, _ []string) error {
			filter, err := f.filter(cmd, k.route, states...)
			if err != nil {
				return err
			}
			one := k.key != "" || k.hash != ""
			switch {
			case one && (all || filter != keyadmin.Filter{Route: k.route}):
				return usageError{errors.New("name one key, or say which are meant, not both")}
			case !one && len(k.headers) > 0:
				return usageError{errors.New("--header: goes with --key")}
			case !one && !all && filter == (keyadmin.Filter{}):
				return usageError{errors.New("say what to remove: a key, --state, --route, --cause, --older-than, --since, or --all")}
			case !yes && !canAsk(cmd):
				return errNoTerminal
			}
			if one {
				return k.withKey(func(api keysAPI, id driver.ID) error { return k.remove(cmd, api, id, yes) })
			}
			cfg, err := k.load()
			if err != nil {
				return err
			}
			return k.withAPI(cfg, func(api keysAPI) error { return k.purge(cmd, api, filter, yes) })
		}),
	}
	k.addCommon(cmd, "only keys of the route of this `name`; with --key, the key's route")
	k.addKey(cmd)
	f.addState(cmd, states...)
	f.add(cmd)
	cmd.Flags().BoolVar(&all, "all", false, "remove all there are")
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "don't ask")
	return cmd
}

// purge removes what is meant, page by page.
func (k *keysFlags) purge(cmd *cobra.Command, api keysAPI, f keyadmin.Filter, yes bool) error {
	if !yes && !ask(cmd, "Remove %s? Their next requests are executed.", describe(f)) {
		return errNotAgreed
	}
	var done keyadmin.PurgeResult
	var err error
	for cursor := ""; ; {
		var page keyadmin.PurgeResult
		page, err = api.Purge(cmd.Context(), f, cursor, keysAtOnce)
		done.Removed += page.Removed
		if cursor = page.Next; err != nil || cursor == "" {
			break
		}
	}
	if k.json {
		return errors.Join(err, printJSON(cmd.OutOrStdout(), done))
	}
	fmt.Fprintf(cmd.OutOrStdout(), "purged %s keys\n", soFar(done.Removed, err))
	return err
}

// soFar is how many keys were changed. After an error there may be more: the reply may be lost.
func soFar(n int, err error) string {
	if err != nil {
		return fmt.Sprint("at least ", n)
	}
	return fmt.Sprint(n)
}

// describe is a filter in words.
func describe(f keyadmin.Filter) string {
	words := []string{"all recorded responses and unknown outcomes"}
	switch f.State {
	case "":
	case dedup.KeyUnknown:
		words[0] = "all unknown outcomes"
	default:
		words[0] = "all responses that are " + string(f.State)
	}
	if f.Route != "" {
		words = append(words, "of the route "+plain(f.Route))
	}
	if f.Cause != "" {
		words = append(words, "with the cause "+plain(f.Cause))
	}
	if f.OlderThan > 0 {
		words = append(words, "older than "+f.OlderThan.String())
	}
	if f.Since > 0 {
		words = append(words, "of the last "+f.Since.String())
	}
	return strings.Join(words, " ")
}

// remove removes what is under one key.
func (k *keysFlags) remove(cmd *cobra.Command, api keysAPI, id driver.ID, yes bool) error {
	seen := keyadmin.KeyRef{ID: id}
	if !yes {
		known, err := api.Show(cmd.Context(), id, false)
		if err != nil {
			return err
		}
		seen.Since = known.Since
		if known.State == dedup.KeyFree {
			return keyadmin.ErrKeyFree
		}
		if !ask(cmd, "Remove %s? Its next request is executed.", summary(known)) {
			return errNotAgreed
		}
	}
	known, err := api.Remove(cmd.Context(), seen)
	if errors.Is(err, keyadmin.ErrKeyLive) {
		return fmt.Errorf("%w: %s; see `idemproxy keys resolve`", err, summary(known))
	}
	if err != nil && !errors.Is(err, keyadmin.ErrNotAudited) {
		return err
	}
	if k.json {
		return errors.Join(err, printJSON(cmd.OutOrStdout(), known))
	}
	fmt.Fprintf(cmd.OutOrStdout(), "purged %s\n", summary(known))
	return err
}
