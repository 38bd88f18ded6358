package cli

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file has the names that version 0.6 used. A package upgrade can leave such an instance running.

// PreviousInProgress is the value of the "state" filter that 0.6 expects instead of dedup.KeyInProgress.
const PreviousInProgress = "in-progress"

var renamedFlags = map[string]string{"listen": "instance", "body": "body-file"}

// ExplainFlagError returns err, or an error that names the successor of a renamed flag.
func ExplainFlagError(cmd *cobra.Command, err error) error {
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok {
		if successor := cmd.Flags().Lookup(renamedFlags[unknown.GetSpecifiedName()]); successor != nil {
			return fmt.Errorf("%w; use --%s", err, successor.Name)
		}
	}
	return err
}

// These can't match within a JSON string, whose quotation marks are escaped.
var (
	previousInstance = regexp.MustCompile(`"replica":`)
	previousState    = regexp.MustCompile(`"state": ?"` + PreviousInProgress + `"`)
)

// withCurrentNames translates a response of the control API of 0.6.
func withCurrentNames(body []byte) []byte {
	body = previousInstance.ReplaceAll(body, []byte(`"instance":`))
	return previousState.ReplaceAll(body, []byte(`"state":"in_progress"`))
}
