package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
)

// write updates this store's row in the README's table. Each row ends with its version,
// because a run leaves the rows of other stores unchanged.
func (v *result) write() error {
	found := []any{v.keyCount, v.faultCount}
	table := "results"
	if v.ha != nil {
		table = "results of failovers"
		found = []any{v.keyCount, v.exposed, v.faultCount, v.failovers, v.partitions}
	}
	// no configuration tolerates a mishandled or dropped key, so they have no columns
	for _, n := range v.found[:mishandled] {
		found = append(found, n)
	}

	return setRow("test/stress/chaos/README.md", table, v.name, append(found, v.rejected, v.version))
}

// setRow replaces a store's row in a Markdown table, or adds it as the first row. The table is
// identified by the HTML comment above it.
func setRow(page, table, store string, cells []any) error {
	text, err := os.ReadFile(page)
	if err != nil {
		return fmt.Errorf("run this from the repository root: %w", err)
	}
	marker, row := "<!-- make chaos writes the "+table+" -->\n\n", "\n| `"+store+"` |"
	before, table, found := strings.Cut(string(text), marker)
	if !found {
		return fmt.Errorf("%s: add a table after %s", page, strings.TrimSpace(marker))
	}
	above, rest, found := strings.Cut(table, row)
	if !found || strings.Contains(above, "\n\n") {
		end := strings.Index(table, "--- |\n") + len("--- |")
		above, rest = table[:end], table[end:]
	}
	for _, cell := range cells {
		row += fmt.Sprintf(" %v |", cell)
	}
	_, below, _ := strings.Cut(rest, "\n")
	return os.WriteFile(page, []byte(before+marker+above+row+"\n"+below), 0o644)
}

// formatCounts formats counts as a sorted list of "name (count)".
func formatCounts(counts map[string]int) string {
	var all []string
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		all = append(all, fmt.Sprintf("%s (%d)", what, counts[what]))
	}
	return strings.Join(all, ", ")
}
