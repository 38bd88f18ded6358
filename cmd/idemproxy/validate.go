package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"idemproxy/internal/config"
)

// A verdict is what validate --json prints.
type verdict struct {
	File     string              `json:"file"`
	Valid    bool                `json:"valid"`
	Routes   int                 `json:"routes"`
	Faults   []config.Diagnostic `json:"errors"`
	Warnings []config.Diagnostic `json:"warnings"`
}

func newValidate() *cobra.Command {
	var s settings
	var asJSON, effective bool
	cmd := &cobra.Command{
		Use:   "validate [FILE]",
		Short: "Check a configuration and say everything that is wrong with it",
		Long: `Check a configuration as serve would read it, environment variables included, and say
everything that is wrong with it, each with its place. What is allowed and yet probably not
meant is a warning, and changes no exit code. Nothing is opened or changed.

Exit codes: 0 right, 2 something is wrong with it.`,
		Example: `  idemproxy validate configs/payments.yaml
  idemproxy validate --print configs/payments.yaml   # every setting with its value, secrets hidden`,
		Args: cobra.MaximumNArgs(1),
		RunE: running(func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				if s.file != "" {
					return usageError{errors.New("name the file once, as an argument or by --config")}
				}
				s.file = args[0]
			}
			file := s.path()
			if file == "" {
				return usageError{errors.New("name the file to check")}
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
		}),
	}
	s.addConfig(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVar(&effective, "print", false, "print the effective configuration, secrets hidden")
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

// validateJSON prints what loading a file came to. Faults make it an error that was told.
func validateJSON(stdout io.Writer, file string, cfg *config.Config, err error) error {
	v := verdict{File: file, Faults: []config.Diagnostic{}, Warnings: []config.Diagnostic{}}
	var wrong *config.Error
	switch {
	case errors.As(err, &wrong):
		v.Faults = wrong.Diagnostics
		err = toldError{err}
	case err != nil:
		return err
	default:
		v.Valid, v.Routes, v.Warnings = true, len(cfg.Routes), append(v.Warnings, cfg.Warnings(os.Environ())...)
	}
	return errors.Join(printJSON(stdout, v), err)
}
