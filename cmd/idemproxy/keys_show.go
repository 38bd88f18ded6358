package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/store/driver"
)

func newKeysShow() *cobra.Command {
	var k keysFlags
	var body bool
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Tell what is known of a key",
		Long: `Tell what is known of a key: its state, its age, who executes it or did, how long its
lease and its record will last, the status and the size of the recorded response. The
response itself, headers and body, is printed only with --body.`,
		Example: `  idemproxy keys show -c idemproxy.yaml --route payments --key order-17 -H 'X-Account: a'
  idemproxy keys show -c idemproxy.yaml --hash 47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU`,
		Args: nothingEmpty,
		RunE: running(func(cmd *cobra.Command, _ []string) error {
			return k.withKey(func(api keysAPI, id driver.ID) error {
				known, err := api.Show(cmd.Context(), id, body)
				if err != nil {
					return err
				}
				if k.json {
					return printJSON(cmd.OutOrStdout(), known)
				}
				return printKnown(cmd.OutOrStdout(), known)
			})
		}),
	}
	k.addCommon(cmd, "`name` of the key's route")
	k.addKey(cmd)
	cmd.Flags().BoolVar(&body, "body", false, "print the recorded response too, headers and body")
	return cmd
}

func printJSON(w io.Writer, v any) error {
	out := json.NewEncoder(w)
	out.SetIndent("", "  ")
	return out.Encode(v)
}

// printKnown writes what is known of a key for people.
func printKnown(w io.Writer, k keyadmin.KeyDetails) error {
	out := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	row := func(name, text string) {
		if text != "" {
			fmt.Fprintf(out, "%s\t%s\n", name, text)
		}
	}
	row("key_hash", string(k.ID))
	row("state", string(k.State))
	if k.State == dedup.KeyFree {
		return out.Flush()
	}
	row("cause", plain(k.Cause))
	row("route", plain(k.Route))
	row("replica", plain(k.Replica))
	if !k.Since.IsZero() {
		row("age", age(k)+" (since "+k.Since.Format(time.RFC3339)+")")
	}
	row("lease left", left(k.LeaseLeft))
	row("ttl left", left(k.TTLLeft))
	row("status", status(k))
	if k.NotStored {
		row("response", "was not kept")
	}
	if k.State != dedup.KeyInProgress && k.State != dedup.KeyUnknown { // those have no response
		row("size", fmt.Sprintf("%d bytes", k.Size))
	}
	if err := out.Flush(); err != nil || k.Response == nil {
		return err
	}
	return printResponse(w, k.Response)
}

// printResponse writes a recorded response, made harmless where there is a terminal.
func printResponse(w io.Writer, r *keyadmin.Response) error {
	text := "\n" + fieldLines(r.Header) + "\n" + string(r.Body)
	if r.NotShown > 0 {
		text += fmt.Sprintf("(a body of %d bytes is not shown: repeat the request to get it)", r.NotShown)
	}
	if !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	text += fieldLines(r.Trailer)
	if isTerminal(w) {
		text = plain(text)
	}
	_, err := io.WriteString(w, text)
	return err
}

func fieldLines(fields dedup.Fields) string {
	var lines strings.Builder
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		for _, value := range fields[name] {
			fmt.Fprintf(&lines, "%s: %s\n", name, value)
		}
	}
	return lines.String()
}

// age is how long ago a key was claimed or completed.
func age(k keyadmin.KeyDetails) string {
	if k.Since.IsZero() {
		return ""
	}
	return max(0, time.Since(k.Since)).Truncate(time.Second).String()
}

func left(s keyadmin.Seconds) string {
	switch d := time.Duration(s); {
	case d <= 0:
		return ""
	case d < time.Second:
		return "<1s"
	default:
		return d.Truncate(time.Second).String()
	}
}

func status(k keyadmin.KeyDetails) string {
	if k.Status == 0 {
		return ""
	}
	return fmt.Sprint(k.Status)
}

// summary is a key in one line, for who has just freed it.
func summary(k keyadmin.KeyDetails) string {
	var more []string
	add := func(name, text string) {
		if text != "" {
			more = append(more, name+" "+text)
		}
	}
	add("route", plain(k.Route))
	add("replica", plain(k.Replica))
	add("age", age(k))
	add("lease left", left(k.LeaseLeft))
	add("status", status(k))
	return fmt.Sprintf("%s (it was %s)", k.ID, strings.Join(append([]string{string(k.State)}, more...), ", "))
}

// plain makes text of a store or a server harmless to a terminal.
func plain(s string) string {
	return strings.Map(func(c rune) rune {
		if c == utf8.RuneError || unicode.IsControl(c) && c != '\n' && c != '\t' {
			return '?'
		}
		return c
	}, s)
}
