package main

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"idemproxy/internal/config"
	"idemproxy/internal/metrics"
)

// What shells offer for a value or an argument.
var (
	anyFile   = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
	yamlFiles = cobra.FixedCompletions([]string{"yaml", "yml"}, cobra.ShellCompDirectiveFilterFileExt)
)

func only(words ...string) cobra.CompletionFunc {
	return cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)
}

// completeValues lets shells complete the values of flags, and the arguments of the commands below cmd.
func completeValues(cmd *cobra.Command) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if values := valuesOf(f); values != nil {
			_ = cmd.RegisterFlagCompletionFunc(f.Name, values) // fails for no flag that is there
		}
	})
	switch cmd.Name() {
	case "validate":
		cmd.ValidArgsFunction = yamlFiles
	case "explain":
		cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, start string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return only()(cmd, args, start)
			}
			return only("POST", "PUT", "PATCH", "DELETE")(cmd, args, start)
		}
	case "pause":
		cmd.ValidArgsFunction = anyFile // of the command to run
	}
	for _, below := range cmd.Commands() {
		completeValues(below)
	}
}

// valuesOf completes the values of a flag that has known ones, or whose help calls them a `file`; nil is for all
// others. The flag --state has its own.
func valuesOf(f *pflag.Flag) cobra.CompletionFunc {
	switch f.Name {
	case "config":
		return yamlFiles
	case "route":
		return routeNames
	case "cause":
		return only(metrics.Causes()...)
	case "log-level":
		return only(string(config.LevelDebug), string(config.LevelInfo), string(config.LevelWarn), string(config.LevelError))
	case "log-format":
		return only(string(config.FormatJSON), string(config.FormatConsole))
	}
	if value, _ := pflag.UnquoteUsage(f); value == "file" {
		return anyFile
	}
	return nil
}

// routeNames are those of the configuration that the command line names, also of a wrong one.
func routeNames(cmd *cobra.Command, _ []string, _ string) (names []string, _ cobra.ShellCompDirective) {
	s := settings{file: cmd.Flag("config").Value.String()}
	cfg, err := s.load()
	if wrong, ok := errors.AsType[*config.Error](err); ok {
		cfg = wrong.Partial
	}
	if cfg != nil && s.path() != "" {
		for _, r := range cfg.Routes {
			names = append(names, r.Name)
		}
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}
