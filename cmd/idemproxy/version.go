package main

import (
	"fmt"
	"io"
	"runtime"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// release is the version of this source tree, without the tag's "v". scripts/version.sh reads it.
const release = "0.2.0"

// version is set at build time to the output of scripts/version.sh, with -ldflags "-X main.version=1.2.3".
var version = release + "+unknown"

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print version information",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return printVersion(cmd.OutOrStdout()) },
	}
}

// addVersionFlag adds a --version (-v) flag that prints the same output as the version command.
// Cobra's built-in flag would use a different format.
func addVersionFlag(root *cobra.Command) {
	requested := root.Flags().BoolP("version", "v", false, "print version information")
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		if !*requested {
			return pflag.ErrHelp
		}
		return printVersion(cmd.OutOrStdout())
	}
}

func printVersion(out io.Writer) error {
	_, err := fmt.Fprintf(out, "idemproxy %s (%s, %s/%s)\n", version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return err
}
