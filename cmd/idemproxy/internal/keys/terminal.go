package keys

import (
	"bufio"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"idemproxy/cmd/idemproxy/internal/cli"
)

var (
	errCanceled   = errors.New("canceled; nothing was changed")
	errNoTerminal = cli.Usagef("cannot prompt for confirmation without a terminal; pass --yes to proceed")
)

// canPrompt reports whether standard input is a terminal.
func canPrompt(cmd *cobra.Command) bool { return cli.IsTerminal(cmd.InOrStdin()) }

// confirm prints a question to standard error and reports whether the user
// answered "y" or "yes".
func confirm(cmd *cobra.Command, question string, args ...any) bool {
	fmt.Fprintf(cmd.ErrOrStderr(), question+" [y/N] ", args...)
	answer, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n') // treat a read error as "no"
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}
