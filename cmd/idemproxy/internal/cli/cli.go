// Package cli provides the building blocks that idemproxy's commands share: usage errors,
// configuration flags, I/O helpers, and a client for the control API.
package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"idemproxy/internal/setting"
)

type usageError struct{ error }

// Usagef returns an error that reports an invalid command line. The program prints the error,
// suggests --help, and exits with status 2.
func Usagef(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// IsUsage reports whether err, or an error that it wraps, came from [Usagef].
func IsUsage(err error) bool { return errors.As(err, new(usageError)) }

// FlagsOnly is like [cobra.NoArgs], but its error suggests --config, because a
// stray argument is usually the name of a configuration file.
func FlagsOnly(_ *cobra.Command, args []string) error {
	if len(args) > 0 {
		return fmt.Errorf("unexpected argument %q: this command accepts only flags, such as --config FILE", args[0])
	}
	return nil
}

// ParseHeaders parses the "Name: value" arguments of the named flag. A
// malformed argument is a usage error.
func ParseHeaders(flag string, lines []string) (http.Header, error) {
	header := http.Header{}
	for _, line := range lines {
		name, value, ok := strings.Cut(line, ":")
		if !ok || name == "" {
			return nil, Usagef("%s must have the form 'Name: value'", flag)
		}
		header.Add(name, strings.TrimSpace(value))
	}
	return header, nil
}

// ReadInput reads the named file, or standard input if the name is "-". It returns nil if the name
// is empty.
func ReadInput(file string) ([]byte, error) {
	switch file {
	case "":
		return nil, nil
	case "-":
		return io.ReadAll(os.Stdin)
	default:
		return os.ReadFile(file)
	}
}

// PrintJSON writes v to w as indented JSON.
func PrintJSON(w io.Writer, v any) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}

// Sanitize makes untrusted text safe to print on a terminal. It replaces invalid UTF-8 and control
// characters with '?' but keeps newlines and tabs.
func Sanitize(s string) string {
	return strings.Map(func(c rune) rune {
		if c == '\n' || c == '\t' {
			return c
		}
		if c == utf8.RuneError || unicode.IsControl(c) {
			return '?'
		}
		return c
	}, s)
}

// Quote formats a value that a client chose. If the value has spaces, quotes, or unprintable
// characters, it is quoted, so that it can neither control the terminal nor imitate other columns.
func Quote(s string) string {
	if quoted := strconv.Quote(s); quoted[1:len(quoted)-1] != s || strings.Contains(s, " ") {
		return quoted
	}
	return s
}

// Width is the number of terminal columns that tables and paragraphs may use.
const Width = 120

// IsTerminal reports whether stream, which is a reader or a writer, is a terminal.
func IsTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// A Duration is a flag value with the syntax of the configuration's durations, such as 7d.
type Duration time.Duration

// Set implements pflag.Value.
func (d *Duration) Set(text string) error {
	parsed, err := setting.ParseDuration(text)
	*d = Duration(parsed)
	return err
}

// String implements pflag.Value. It returns "0" for zero, so that the help shows no default.
func (d *Duration) String() string {
	if *d == 0 {
		return "0"
	}
	return setting.FormatDuration(time.Duration(*d))
}

// Type implements pflag.Value.
func (*Duration) Type() string { return "duration" }
