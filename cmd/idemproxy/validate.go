package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"idemproxy/cmd/idemproxy/internal/cli"
	"idemproxy/internal/config"
)

// A validationResult is the output of validate --json.
type validationResult struct {
	File     string              `json:"file"`
	Valid    bool                `json:"valid"`
	Routes   int                 `json:"routes"`
	Errors   []config.Diagnostic `json:"errors"`
	Warnings []config.Diagnostic `json:"warnings"`
}

func newValidate() *cobra.Command {
	var flags cli.ConfigFlags
	var asJSON, effective bool
	cmd := &cobra.Command{
		Use:   "validate [FILE]",
		Short: "Validate a configuration file",
		Long: `Validate a configuration file, including overrides from environment variables, and
report each error with its line and column.

Settings that are valid but probably unintended produce warnings, which do not affect
the exit code. The command does not connect to the store or the upstream.

Exit codes: 0 valid, 2 invalid.`,
		Example: `  # Validate a file
  idemproxy validate configs/payments.yaml

  # Print the effective configuration, with secrets redacted
  idemproxy validate --print configs/payments.yaml`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				if flags.File != "" {
					return cli.Usagef("specify the file either as an argument or with --config, not both")
				}
				flags.File = args[0]
			}
			file := flags.Path()
			if file == "" {
				return cli.Usagef("no configuration file specified; pass it as an argument or with --config")
			}
			cfg, err := config.Load(config.Sources{File: file})
			switch {
			case asJSON:
				return validateJSON(cmd.OutOrStdout(), file, cfg, err)
			case err != nil:
				return err
			}
			for _, warning := range cfg.Warnings(os.Environ()) {
				fmt.Fprintln(cmd.ErrOrStderr(), warning.Warning())
			}
			if effective {
				return cfg.Print(cmd.OutOrStdout())
			}
			return printOK(cmd.OutOrStdout(), file, len(cfg.Routes))
		},
	}
	flags.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print output as JSON")
	cmd.Flags().BoolVar(&effective, "print", false, "print the effective configuration, with secrets redacted")
	cmd.MarkFlagsMutuallyExclusive("json", "print")
	return cmd
}

func printOK(stdout io.Writer, file string, routes int) error {
	noun := "routes"
	if routes == 1 {
		noun = "route"
	}
	_, err := fmt.Fprintf(stdout, "%s: ok (%d %s)\n", file, routes, noun)
	return err
}

// validateJSON prints cfg and err, the results of config.Load, as a JSON validationResult. It
// returns a reportedError if the configuration is invalid.
func validateJSON(stdout io.Writer, file string, cfg *config.Config, err error) error {
	v := validationResult{File: file, Errors: []config.Diagnostic{}, Warnings: []config.Diagnostic{}}
	var configErr *config.Error
	switch {
	case errors.As(err, &configErr):
		v.Errors = configErr.Diagnostics
		err = reportedError{err}
	case err != nil:
		return err
	default:
		v.Valid, v.Routes, v.Warnings = true, len(cfg.Routes), append(v.Warnings, cfg.Warnings(os.Environ())...)
	}
	return errors.Join(cli.PrintJSON(stdout, v), err)
}
