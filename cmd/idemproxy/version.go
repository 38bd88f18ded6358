package main

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
)

// sourceVersion is the version of this source tree, without the tag's "v". scripts/version.sh reads
// it.
const sourceVersion = "1.2.0"

// version is set at build time to the output of scripts/version.sh, with -ldflags "-X
// main.version=1.2.3".
var version string

// buildVersion returns the version of the running binary.
func buildVersion() string {
	// The main module has a checksum only if it was downloaded, as by `go install PACKAGE@VERSION`.
	if info, ok := debug.ReadBuildInfo(); ok && version == "" && info.Main.Sum != "" {
		return strings.TrimPrefix(info.Main.Version, "v")
	}
	return cmp.Or(version, sourceVersion+"+unknown")
}

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print version information",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprint(cmd.OutOrStdout(), versionLine())
			return err
		},
	}
}

// versionLine returns the output of the version command and of --version.
func versionLine() string {
	return fmt.Sprintf("idemproxy %s (%s, %s/%s)\n", buildVersion(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}
