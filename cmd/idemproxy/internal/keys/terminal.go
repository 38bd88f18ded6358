package keys

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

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

// A progress shows on one line how far a scan of the store has come, which takes minutes among
// millions of keys. The zero value shows nothing.
type progress struct {
	terminal io.Writer
	pages    int
	shown    time.Time
}

// newProgress returns a progress that is visible only if standard error is a terminal, because
// scheduled checks rely on the silence of an empty list.
func newProgress(cmd *cobra.Command) *progress {
	if !cli.IsTerminal(cmd.ErrOrStderr()) {
		return &progress{}
	}
	return &progress{terminal: cmd.ErrOrStderr()}
}

// eraseLine moves the cursor to the start of the line, and erases the line.
const eraseLine = "\r\x1b[K"

// advance counts a scanned page. matches is the total so far.
func (p *progress) advance(matches int) {
	p.pages++
	if p.terminal != nil && p.pages > 1 && time.Since(p.shown) > 200*time.Millisecond {
		fmt.Fprintf(p.terminal, "%sScanned about %d keys, %d matching...", eraseLine, p.pages*pageSize, matches)
		p.shown = time.Now()
	}
}

// erase removes the line.
func (p *progress) erase() {
	if !p.shown.IsZero() {
		fmt.Fprint(p.terminal, eraseLine)
	}
}
