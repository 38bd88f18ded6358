package main

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"idemproxy/cmd/idemproxy/internal/cli"
	"idemproxy/internal/config"
	"idemproxy/internal/metrics"
)

// Shell completions for file names.
var (
	anyFile   = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
	yamlFiles = cobra.FixedCompletions([]string{"yaml", "yml"}, cobra.ShellCompDirectiveFilterFileExt)
)

func oneOf(words ...string) cobra.CompletionFunc {
	return cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)
}

// registerCompletions sets up shell completion of flag values and arguments for
// cmd and its subcommands.
func registerCompletions(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if values := flagCompletion(f); values != nil {
			_ = cmd.RegisterFlagCompletionFunc(f.Name, values) // fails only if the flag is unknown or already has a completion
		}
	})
	switch cmd.Name() {
	case "validate":
		cmd.ValidArgsFunction = yamlFiles
	case "explain":
		cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return oneOf()(cmd, args, prefix)
			}
			return oneOf("POST", "PUT", "PATCH", "DELETE")(cmd, args, prefix)
		}
	case "pause":
		cmd.ValidArgsFunction = anyFile // the arguments are a command line, so complete file names
	}
	for _, sub := range cmd.Commands() {
		registerCompletions(sub)
	}
}

// flagCompletion returns the completion function for f, or nil if f has none. Flags whose usage
// text contains the placeholder `file` get file name completion. Package keys registers the
// completion for --state.
func flagCompletion(f *pflag.Flag) cobra.CompletionFunc {
	switch f.Name {
	case "config":
		return yamlFiles
	case "route":
		return routeNames
	case "cause":
		return oneOf(metrics.Causes()...)
	case "log-level":
		return oneOf(string(config.LevelDebug), string(config.LevelInfo), string(config.LevelWarn), string(config.LevelError))
	case "log-format":
		return oneOf(string(config.FormatJSON), string(config.FormatConsole))
	}
	if value, _ := pflag.UnquoteUsage(f); value == "file" {
		return anyFile
	}
	return nil
}

// routeNames completes route names from the configuration file, even if the file
// has validation errors.
func routeNames(cmd *cobra.Command, _ []string, _ string) (names []string, _ cobra.ShellCompDirective) {
	flags := cli.ConfigFlags{File: cmd.Flag("config").Value.String()}
	cfg, err := flags.Load()
	if configErr, ok := errors.AsType[*config.Error](err); ok {
		cfg = configErr.Partial
	}
	if cfg != nil && flags.Path() != "" {
		for _, r := range cfg.Routes {
			names = append(names, r.Name)
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
