package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// An Origin is the position at which a setting was defined.
type Origin struct {
	// Source is a file name, "environment NAME", or "flag --name".
	Source string `json:"source"`
	// Line and Column are 1-based. Both are 0 if Source is not a file.
	Line   int `json:"line,omitempty"`
	Column int `json:"column,omitempty"`
}

// String returns "file:line:column", or only the source if there is no line.
func (o Origin) String() string {
	if o.Line == 0 {
		return o.Source
	}
	return fmt.Sprintf("%s:%d:%d", o.Source, o.Line, o.Column)
}

// A Diagnostic is a configuration error or warning with its position.
type Diagnostic struct {
	Origin
	// Path identifies the setting, such as routes[2].ttl. It is empty if the problem is not
	// specific to a setting.
	Path string `json:"setting,omitempty"`
	// Message describes the problem and how to fix it. It never contains a secret.
	Message string `json:"message"`
}

// String formats the diagnostic as "origin: path: message".
func (d Diagnostic) String() string { return d.Origin.String() + ": " + d.text() }

// Warning formats the diagnostic as "origin: warning: path: message".
func (d Diagnostic) Warning() string { return d.Origin.String() + ": warning: " + d.text() }

// Note formats the diagnostic as "note: path: message".
func (d Diagnostic) Note() string { return "note: " + d.text() }

func (d Diagnostic) text() string { return strings.TrimPrefix(d.Path+": ", ": ") + d.Message }

// An Error lists all errors in a configuration. Errors in the file come first, in order of
// position, followed by errors in environment variables and flags.
type Error struct {
	Diagnostics []Diagnostic
	// Partial holds the settings that were decoded successfully. It is nil if the file is empty or
	// could not be read or parsed.
	Partial *Config
}

// Error returns one line per diagnostic.
func (e *Error) Error() string {
	lines := make([]string, len(e.Diagnostics))
	for i, d := range e.Diagnostics {
		lines[i] = d.String()
	}
	return strings.Join(lines, "\n")
}

// sortDiagnostics sorts diags by position, in place, and removes duplicates.
func sortDiagnostics(diags []Diagnostic) []Diagnostic {
	slices.SortStableFunc(diags, func(a, b Diagnostic) int {
		return cmp.Or(
			-cmp.Compare(min(a.Line, 1), min(b.Line, 1)),
			cmp.Compare(a.Line, b.Line),
			cmp.Compare(a.Column, b.Column),
			cmp.Compare(a.Source, b.Source),
		)
	})
	return slices.Compact(diags)
}

// parent returns the path of the enclosing node. For example, the parent of "routes[2].ttl" is
// "routes[2]", and the parent of "routes" is "".
func parent(path string) string {
	return path[:max(0, strings.LastIndexAny(path, ".["))]
}
