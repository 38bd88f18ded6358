package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// An Origin is where a setting was given.
type Origin struct {
	// Source is the file's name, "environment NAME" or "flag --name".
	Source string `json:"source"`
	// Line and Column count from 1; both are 0 outside of files.
	Line   int `json:"line,omitempty"`
	Column int `json:"column,omitempty"`
}

// String is file:line:column, or the source alone.
func (o Origin) String() string {
	if o.Line == 0 {
		return o.Source
	}
	return fmt.Sprintf("%s:%d:%d", o.Source, o.Line, o.Column)
}

// A Diagnostic is one thing that is wrong with a configuration, with its place.
type Diagnostic struct {
	Origin
	// Path names the setting, such as routes[2].ttl; empty for the document itself.
	Path string `json:"setting,omitempty"`
	// Message says what is wrong and what would be right. It never repeats a value.
	Message string `json:"message"`
}

// String is one line: place, path and message.
func (f Diagnostic) String() string { return f.Origin.String() + ": " + f.text() }

// Warning is the same line for what is only a warning.
func (f Diagnostic) Warning() string { return f.Origin.String() + ": warning: " + f.text() }

func (f Diagnostic) text() string { return strings.TrimPrefix(f.Path+": ", ": ") + f.Message }

// An Error is everything that is wrong with a configuration, in the order of the file;
// environment and flags come after it.
type Error struct {
	Diagnostics []Diagnostic
	// Understood is what the rest of it says; nil where nothing could be read.
	Understood *Config
}

// Error is one line a fault.
func (e *Error) Error() string {
	lines := make([]string, len(e.Diagnostics))
	for i, f := range e.Diagnostics {
		lines[i] = f.String()
	}
	return strings.Join(lines, "\n")
}

// sorted orders faults by place, and drops those said twice.
func sorted(faults []Diagnostic) []Diagnostic {
	slices.SortStableFunc(faults, func(a, b Diagnostic) int {
		return cmp.Or(
			-cmp.Compare(min(a.Line, 1), min(b.Line, 1)),
			cmp.Compare(a.Line, b.Line),
			cmp.Compare(a.Column, b.Column),
			cmp.Compare(a.Source, b.Source),
		)
	})
	return slices.Compact(faults)
}

// parent is the path of the node around a path: routes[2].ttl → routes[2] → routes → "".
func parent(path string) string {
	return path[:max(0, strings.LastIndexAny(path, ".["))]
}
