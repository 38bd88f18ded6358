package main

import (
	"fmt"
	"io"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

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
	_, err := fmt.Fprintf(out, "idemproxy %s (%s, %s/%s)\n", buildVersion(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return err
}

// buildVersion returns the version set by the linker. For untagged builds, that version includes
// the commit hash. If the linker set no version, buildVersion falls back to the module version and
// then to "dev".
func buildVersion() string {
	if version != "" {
		return version
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return "dev"
}
