package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

// resolveFlags are the flags of `keys resolve`.
type resolveFlags struct {
	keysFlags
	filterFlags
	notExecuted, yes bool
	as               int
	body             string
	responseHeaders  []string
}

func newKeysResolve() *cobra.Command {
	var f resolveFlags
	cmd := &cobra.Command{
		Use:   "resolve",
		Short: "Settle unknown outcomes with what the service says",
		Long: `Settle unknown outcomes with what the service says. Ask it first what became of the request.

--not-executed frees the key: the client's next request is executed. --as STATUS records the
response that the client should have got: its next request gets that, and nothing is executed.
The record lives as long as any other of its rule.

One key is named by --key or --hash. With --route, --cause, --older-than and --since alone, all
such unknown outcomes are listed, and freed after a question. One that changes meanwhile stays.
Without a terminal this needs --yes.

A key whose request is running is settled only after a question on a terminal, and not with --yes.
The replica that runs it then finds its claim lost. After --not-executed it still records its
response, if the key is free by then. A recorded response stays; keys purge removes it.

Exit codes: 0 all settled, 1 not all, 2 wrong command line or configuration.`,
		Example: `  idemproxy keys resolve -c idemproxy.yaml --route payments --key order-17 -H 'X-Account: a' --not-executed
  idemproxy keys resolve -c idemproxy.yaml --hash 47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU \
    --as 201 --response-header 'Content-Type: application/json' --body-file payment.json
  idemproxy keys resolve -c idemproxy.yaml --cause gateway --since 10m --not-executed`,
		Args: nothingEmpty,
		RunE: running(func(cmd *cobra.Command, _ []string) error { return f.run(cmd) }),
	}
	f.addCommon(cmd, "`name` of the key's route; without a key, only keys of this route")
	f.addKey(cmd)
	f.add(cmd)
	cmd.Flags().BoolVar(&f.notExecuted, "not-executed", false, "the service did not execute the request: free the key")
	cmd.Flags().IntVar(&f.as, "as", 0, "the service executed it: record a response with this `status`, such as 201")
	cmd.Flags().StringVar(&f.body, "body-file", "", "`file` with the body of that response, - for standard input")
	cmd.Flags().StringArrayVar(&f.responseHeaders, "response-header", nil, "a `header` of that response, as 'Name: value'; may be repeated")
	cmd.Flags().BoolVarP(&f.yes, "yes", "y", false, "don't ask")
	return cmd
}

func (f *resolveFlags) run(cmd *cobra.Command) error {
	filter, err := f.check(cmd)
	if err != nil {
		return err
	}
	if f.key == "" && f.hash == "" {
		cfg, err := f.load()
		if err != nil {
			return err
		}
		return f.withAPI(cfg, func(api keysAPI) error { return f.freeAll(cmd, api, filter) })
	}
	r := keyadmin.Resolution{NotExecuted: f.notExecuted}
	if !f.notExecuted {
		if r.Response, err = f.response(); err != nil {
			return err
		}
	}
	return f.withKey(func(api keysAPI, id driver.ID) error { return f.resolve(cmd, api, id, r) })
}

// check says what is wrong with the flags, or which keys they mean.
func (f *resolveFlags) check(cmd *cobra.Command) (keyadmin.Filter, error) {
	one := f.key != "" || f.hash != ""
	f.state = string(dedup.KeyUnknown)
	filter, err := f.filter(cmd, f.route, dedup.KeyUnknown)
	filtered := filter != keyadmin.Filter{State: dedup.KeyUnknown, Route: f.route}
	switch {
	case err != nil:
		return filter, err
	case f.notExecuted == cmd.Flags().Changed("as"):
		return filter, usageError{errors.New("say what the service did: --not-executed, or --as STATUS with the response to record")}
	case f.notExecuted && (f.body != "" || len(f.responseHeaders) > 0):
		return filter, usageError{errors.New("--body-file, --response-header: go with --as")}
	case one && filtered:
		return filter, usageError{errors.New("name one key, or say which are meant, not both")}
	case !one && (!filtered && f.route == "" || len(f.headers) > 0):
		return filter, usageError{errors.New("say which keys are meant: --key or --hash, or without them --route, --cause, --older-than or --since")}
	case !one && !f.notExecuted:
		return filter, usageError{errors.New("--as: a response is that of one key; name it by --key or --hash")}
	case !one && !f.yes && !canAsk(cmd):
		return filter, errNoTerminal
	}
	return filter, nil
}

// response is what the flags say of the response to record.
func (f *resolveFlags) response() (*keyadmin.ManualResponse, error) {
	body, err := readBody(f.body)
	if err != nil {
		return nil, err
	}
	if f.body != "" && len(body) == 0 { // what should have written it has failed
		return nil, usageError{errors.New("--body-file: is empty; leave it out if the response has no body")}
	}
	header, err := headerFlags("--response-header", f.responseHeaders)
	if err != nil {
		return nil, err
	}
	r := &keyadmin.ManualResponse{Status: f.as, Header: dedup.Fields(header), Body: body}
	if err := r.Validate(); err != nil {
		return nil, usageError{errors.New(strings.NewReplacer("status:", "--as:", "header:", "--response-header:", "body:", "--body-file:").Replace(err.Error()))}
	}
	return r, nil
}

// resolve settles one key.
func (f *resolveFlags) resolve(cmd *cobra.Command, api keysAPI, id driver.ID, r keyadmin.Resolution) error {
	known, err := api.Show(cmd.Context(), id, false)
	if err != nil {
		return err
	}
	if known.State == dedup.KeyFree { // a request that comes just now is none that was looked at
		return keyadmin.ErrKeyFree
	}
	r.Keys = []keyadmin.KeyRef{{ID: id, Since: known.Since}}
	if known.State == dedup.KeyInProgress && !f.yes && canAsk(cmd) {
		then := "The next one will be executed beside it."
		if r.Response != nil {
			then = "It may still end with another response."
		}
		if !ask(cmd, "A request with this key is being executed: %s.\n%s Go on?", summary(known), then) {
			return errNotAgreed
		}
		r.Force = true
	}
	done, err := api.Resolve(cmd.Context(), r)
	switch {
	case errors.Is(err, keyadmin.ErrKeyLive):
		return fmt.Errorf("%w: %s; on a terminal and without --yes this asks whether to settle it all the same", err, summary(known))
	case errors.Is(err, keyadmin.ErrKeyCompleted):
		return fmt.Errorf("%w: %s; `idemproxy keys purge --hash %s` removes it", err, summary(known), id)
	case done.Resolved == 0:
		return err
	case f.json:
		return errors.Join(err, printJSON(cmd.OutOrStdout(), done))
	}
	fmt.Fprintf(cmd.OutOrStdout(), "resolved %s\n", summary(known))
	return err
}

// freeAll frees the unknown outcomes that are meant, after a question.
func (f *resolveFlags) freeAll(cmd *cobra.Command, api keysAPI, filter keyadmin.Filter) error {
	found, _, err := oldestKeys(cmd.Context(), api, filter, 0)
	if err != nil {
		return err
	}
	if len(found) == 0 {
		return errors.New("there is no such unknown outcome; `idemproxy keys list --state unknown` lists them all with their causes")
	}
	if !f.yes {
		for i, known := range found {
			_ = printLine(cmd.ErrOrStderr(), known, i == 0)
		}
		if !ask(cmd, `
Look at the service first: each of these requests may have been executed (also behind a 502),
or may still be running (also behind a 504).
Free these %d keys, so that their next requests are executed?`, len(found)) {
			return errNotAgreed
		}
	}
	done, err := free(cmd.Context(), api, found)
	count := soFar(done.Resolved, err)
	if err == nil && len(done.Kept) > 0 {
		err = fmt.Errorf("%d of %d keys stay as they are", len(done.Kept), len(found))
	}
	if f.json {
		return errors.Join(err, printJSON(cmd.OutOrStdout(), done))
	}
	for _, kept := range done.Kept {
		fmt.Fprintf(cmd.ErrOrStderr(), "%s stays: %v\n", kept.ID, kept.Code)
	}
	fmt.Fprintf(cmd.OutOrStdout(), "resolved %s keys\n", count)
	return err
}

// free frees keys, but for those that have changed since they were found.
func free(ctx context.Context, api keysAPI, found []keyadmin.KeyDetails) (keyadmin.ResolveResult, error) {
	all := keyadmin.ResolveResult{Kept: []keyadmin.SkippedKey{}}
	for some := range slices.Chunk(found, keysAtOnce) {
		r := keyadmin.Resolution{NotExecuted: true}
		for _, known := range some {
			r.Keys = append(r.Keys, keyadmin.KeyRef{ID: known.ID, Since: known.Since})
		}
		done, err := api.Resolve(ctx, r)
		all.Resolved, all.Kept = all.Resolved+done.Resolved, append(all.Kept, done.Kept...)
		if _, stays := errors.AsType[keyadmin.KeyError](err); err != nil && !stays {
			return all, err
		}
	}
	return all, nil
}
