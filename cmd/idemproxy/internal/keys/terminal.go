package keys

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"idemproxy/cmd/idemproxy/internal/cli"
)

var (
	errCanceled   = errors.New("canceled; nothing was changed")
	errNoTerminal = cli.Usagef("cannot prompt for confirmation without a terminal; pass --yes to proceed")
)

// canPrompt reports whether standard input is a terminal.
func canPrompt(cmd *cobra.Command) bool {
	f, ok := cmd.InOrStdin().(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// confirm prints a question to standard error and reports whether the user
// answered "y" or "yes".
func confirm(cmd *cobra.Command, question string, args ...any) bool {
	fmt.Fprintf(cmd.ErrOrStderr(), question+" [y/N] ", args...)
	answer, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n') // treat a read error as "no"
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}

// escape formats a value that a client chose. If the value has spaces, quotes, or unprintable
// characters, it is quoted, so that it can neither control the terminal nor imitate other columns.
func escape(s string) string {
	if quoted := strconv.Quote(s); quoted[1:len(quoted)-1] != s || strings.Contains(s, " ") {
		return quoted
	}
	return s
}
