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

// Dates has more forms of dates and times: those of Excel in several languages, and those of a cell
// that has lost its format. These rows were written from the known formats, not exported from a
// real spreadsheet.
var Dates = []Row{
	{"2027-1", []string{"Jan-27", "Jan 27", "janv.-27", "ene-27", "янв.27", "2027年1月", "1/1/2027", "46388"}},
	{"4711-1", []string{"Jan-11", "1026698"}},
	{"9/10", []string{"10-Sep", "09. Okt", "9月10日"}},
	{"MAR2", []string{"2-Mar", "Mrz 02", "37316"}},
	{"31.12.45", []string{"31-Dec-45", "December 31, 1945", "1945. 12. 31.", "16802", "53327"}},
	{"02/01/2027", []string{"01/02/2027", "46389", "46419"}},
	{"2027-01-09 18:00", []string{"1/9/2027 18:00", "46396.75", "46396,75"}},
	{"26:70", []string{"1.131944444"}},
	{"9:00", []string{"9:00:00 AM", "0.375"}},
}

// Unrelated has references that resemble dates, each with other references that no spreadsheet can
// have made of it.
var Unrelated = map[string][]string{
	"1002-1":  {"10003", "48213", "inv-7", "inv-02", "JAN-99", "2027-01-09", "12:30"},
	"2027-45": {"10003", "inv-27", "2027-01-09"},
	"JAN-101": {"10003", "48213", "inv-7", "JAN-99", "JAN-01"},
	"JAN-5":   {"10003", "48213", "inv-7", "inv-12"},
	"2027-1":  {"10003", "48213", "1000001", "inv-7", "inv-28", "INV-27", "INV/2027/5", "2027-10"},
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
