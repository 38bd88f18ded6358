package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"idemproxy/internal/config"
	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
)

// A keysAPI shows keys and frees them: dedup.Keys on a store, or the API of a running proxy.
type keysAPI interface {
	Show(ctx context.Context, id driver.ID, response bool) (keyadmin.KeyDetails, error)
	List(ctx context.Context, f keyadmin.Filter, cursor string, limit int) (keyadmin.KeyPage, error)
	Resolve(ctx context.Context, r keyadmin.Resolution) (keyadmin.ResolveResult, error)
	Remove(ctx context.Context, seen keyadmin.KeyRef) (keyadmin.KeyDetails, error)
	Purge(ctx context.Context, f keyadmin.Filter, cursor string, limit int) (keyadmin.PurgeResult, error)
}

func newKeys() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "keys",
		Short: "See which keys are known, and settle them by hand",
		Long: `See which keys are known, and settle them by hand.

On Redis and PostgreSQL this asks the store that the configuration names. The keys of the
stores memory and file are in the running proxy: it is asked through the control listener
of the configuration (control.listen, control.token_file), or of --control and --token-file.

What is resolved or purged is written into the store's audit log, from which every
running proxy logs and counts it.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newKeysShow(), newKeysList(), newKeysResolve(), newKeysPurge())
	return cmd
}

// keysFlags are the flags of the commands below `keys`.
type keysFlags struct {
	settings
	control, tokenFile string
	json               bool

	route, key, hash string
	headers          []string
}

// nothingEmpty refuses empty flags. In --key "$KEY" without a KEY, one would mean all keys of the route.
func nothingEmpty(cmd *cobra.Command, args []string) (err error) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Value.String() == "" {
			err = fmt.Errorf("--%s: is empty; leave it out, or give it a value", f.Name)
		}
	})
	return cmp.Or(err, onlyFlags(cmd, args))
}

// addCommon adds the flags of all of them. The usage is that of --route.
func (k *keysFlags) addCommon(cmd *cobra.Command, usage string) {
	k.addConfig(cmd)
	cmd.Flags().StringVar(&k.route, "route", "", usage)
	cmd.Flags().StringVar(&k.control, "control", "", "`URL` of the running proxy's control listener, to ask it instead of the store")
	cmd.Flags().StringVar(&k.tokenFile, "token-file", "", "`file` with the control listener's token")
	cmd.Flags().BoolVar(&k.json, "json", false, "print JSON")
}

// addKey adds the flags that name one key.
func (k *keysFlags) addKey(cmd *cobra.Command) {
	cmd.Flags().StringVar(&k.key, "key", "", "the `key` as the client sends it; one that the proxy derived is named by --hash")
	cmd.Flags().StringArrayVarP(&k.headers, "header", "H", nil, "a `header` that says who the client is, as 'Name: value'; may be repeated")
	cmd.Flags().StringVar(&k.hash, "hash", "", "the `key_hash` from a log line, instead of the key")
	cmd.MarkFlagsMutuallyExclusive("key", "hash")
	cmd.MarkFlagsMutuallyExclusive("header", "hash")
}

// withKey is withAPI for the key that the flags name.
func (k *keysFlags) withKey(do func(keysAPI, driver.ID) error) error {
	cfg, err := k.load()
	if err != nil {
		return err
	}
	id, err := k.id(cfg)
	if err != nil {
		return err
	}
	return k.withAPI(cfg, func(api keysAPI) error { return do(api, id) })
}

// withAPI opens the store, or finds the running proxy, and does something there.
func (k *keysFlags) withAPI(cfg *config.Config, do func(keysAPI) error) error {
	inProcess := cfg.Store.Type != "redis" && cfg.Store.Type != "postgres"
	if k.control == "" && inProcess && cfg.Control.Listen != "" {
		k.control = reachable(cfg.Control.Listen)
		k.tokenFile = cmp.Or(k.tokenFile, cfg.Control.TokenFile)
	}
	if k.control != "" {
		c, err := newControlClient(k.control, k.tokenFile)
		if err != nil {
			return err
		}
		return do(c)
	}
	if inProcess && k.path() == "" {
		return usageError{errors.New("nothing says where the keys are: give --config FILE, or the running proxy's control listener by --control (and --token-file)")}
	}
	if inProcess {
		return usageError{fmt.Errorf("the keys of the store %s are in the running proxy: set control.listen in its configuration (to resolve and purge also control.token_file), or name its control listener by --control (and --token-file)", cfg.Store.Type)}
	}
	cfg.Store.Timeout = max(cfg.Store.Timeout, 10*time.Second) // no request waits for this
	if cfg.Store.Type == "postgres" {
		cfg.Store.Postgres.AutoMigrate = false // a look makes no tables
	}
	s, err := store.Open(cfg.Store)
	if err != nil {
		return err
	}
	defer s.Close()
	return do(keyadmin.Admin{Store: s, By: operator()})
}

// operator is who runs this, for the audit log.
func operator() string {
	name, host := "unknown", "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if h, err := os.Hostname(); err == nil {
		host = h
	}
	return name + "@" + host
}

// id is the key that the flags name.
func (k *keysFlags) id(cfg *config.Config) (driver.ID, error) {
	if k.hash != "" {
		id, err := keyadmin.ParseKeyHash(k.hash)
		if err != nil {
			return "", usageError{fmt.Errorf("--hash: %w", err)}
		}
		return id, nil
	}
	if k.key == "" {
		return "", usageError{errors.New("name the key: --key, with --route and the headers that say who the client is, or --hash")}
	}
	if k.control != "" && k.path() == "" { // the built-in route would give another hash, which reads as free
		return "", usageError{errors.New("--key needs the proxy's routes to compute the key's hash: add --config FILE, or use --hash")}
	}
	rule, err := k.rule(cfg)
	if err != nil {
		return "", err
	}
	header, err := headerFlags("--header", k.headers)
	if err != nil {
		return "", err
	}
	id, refused := rule.LookupID(k.key, header.Values)
	if refused != nil {
		return "", usageError{fmt.Errorf("route %s: %s", rule.Name, refused.Detail)}
	}
	return id, nil
}

// rule is the route that the flags name, or the only one there is.
func (k *keysFlags) rule(cfg *config.Config) (*policy.Rule, error) {
	var names []string
	for i := range cfg.Routes {
		if r := &cfg.Routes[i]; r.Name == k.route || k.route == "" && len(cfg.Routes) == 1 {
			return r, nil
		}
		names = append(names, cfg.Routes[i].Name)
	}
	if k.route == "" {
		return nil, usageError{fmt.Errorf("name the route of the key by --route: %s", strings.Join(names, ", "))}
	}
	return nil, usageError{fmt.Errorf("there is no route of this name: there are %s", strings.Join(names, ", "))}
}

// filterFlags are the flags that say which keys are meant.
type filterFlags struct {
	state, cause     string
	olderThan, since time.Duration
}

func (f *filterFlags) addState(cmd *cobra.Command, states ...dedup.KeyState) {
	var names []string
	for _, s := range states {
		names = append(names, string(s))
	}
	cmd.Flags().StringVar(&f.state, "state", "", "only keys in this `state`: "+strings.Join(names, ", "))
	_ = cmd.RegisterFlagCompletionFunc("state", only(names...))
}

// add adds those of all commands.
func (f *filterFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.cause, "cause", "", "only unknown outcomes with this `cause`, such as gateway or reset; none if the replica died")
	cmd.Flags().DurationVar(&f.olderThan, "older-than", 0, "only keys claimed or completed longer ago than this, such as 1h")
	cmd.Flags().DurationVar(&f.since, "since", 0, "only keys claimed or completed within this time, such as 10m")
}

// filter is what the flags mean.
func (f *filterFlags) filter(cmd *cobra.Command, route string, states ...dedup.KeyState) (keyadmin.Filter, error) {
	if cmd.Flags().Changed("older-than") && f.olderThan <= 0 || cmd.Flags().Changed("since") && f.since <= 0 {
		return keyadmin.Filter{}, usageError{errors.New("--older-than, --since: must be more than 0, such as 1h")}
	}
	for _, s := range states {
		if f.state == "" || f.state == string(s) {
			return keyadmin.Filter{State: dedup.KeyState(f.state), Route: route, Cause: f.cause, OlderThan: f.olderThan, Since: f.since}, nil
		}
	}
	return keyadmin.Filter{}, usageError{fmt.Errorf("--state: must be one of %v", states)}
}
