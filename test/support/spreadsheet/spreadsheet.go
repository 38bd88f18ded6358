// Package spreadsheet has the table of references, and of the forms in which spreadsheets save
// them. The status page and the runbook's script are both tested with it, because neither may
// report a damaged reference as missing.
//
// To add a reference, put it on a line of its own in references.tsv, and fill in the other columns:
//
//	UPDATE_GOLDEN=1 make test SUITE=page ARGS='-run TestSpreadsheetTable'
package spreadsheet

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"
)

//go:embed references.tsv
var table string

// A Row is a reference and its distinct forms after a spreadsheet has opened and saved it. The
// forms include the reference itself if a spreadsheet leaves it unchanged.
type Row struct {
	Reference string
	Forms     []string
}

// Table returns the rows of references.tsv.
func Table() []Row {
	var rows []Row
	for _, line := range strings.Split(strings.TrimSpace(table), "\n")[1:] {
		cells := strings.Split(line, "\t")
		forms := slices.Compact(slices.Sorted(slices.Values(cells[1:])))
		rows = append(rows, Row{Reference: cells[0], Forms: forms})
	}
	return rows
}

// A Series is a format for consecutive references, such as those of a shop's orders.
type Series string

// LongNumbers is the series whose last digit Excel replaces with a zero.
const LongNumbers Series = "202701091930%04d"

// SimilarNumbers are the series whose references lie as close together as a reference and its
// damaged form.
var SimilarNumbers = []Series{LongNumbers, "2027.%04d", "1%04d", "4711-%d"}

// Reference returns the series' reference with the given index.
func (s Series) Reference(i int) string { return fmt.Sprintf(string(s), i) }

// CutDigits returns a reference as Excel stores it: in an integer, each digit after the 15th
// becomes zero.
func CutDigits(reference string) string {
	digits := strings.TrimLeft(reference, "0")
	if len(digits) <= 15 || strings.Trim(digits, "0123456789") != "" {
		return reference
	}
	return digits[:15] + strings.Repeat("0", len(digits)-15)
}
