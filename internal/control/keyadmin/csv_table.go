package keyadmin

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// startFromExport is the remedy for a file that lacks a column.
const startFromExport = "start from the output of `idemproxy keys list --failed --older-than 1h --csv`, and save it as UTF-8 CSV"

var (
	// firstLineEndsInCR distinguishes the line ends of classic Mac OS from a CR inside a cell.
	firstLineEndsInCR = regexp.MustCompile(`^[^\r\n]*\r[^\n]`)
	// headerRow matches the row with the column key_hash, and captures the separators around it.
	headerRow = regexp.MustCompile(`(?im)^(?:.*([,;\t]))?[ "]*key_hash[ "]*(?:([,;\t])|\r?$)`)
	// hashCell matches a cell that holds a key hash.
	hashCell = regexp.MustCompile(`(?m)(?:^|[,;\t])[ "']*[\w-]{43}[ "]*(?:[,;\t]|\r?$)`)
)

// newTableReader returns a reader whose first record is the header row. It reports the line numbers
// of the whole text.
func newTableReader(text string) (*csv.Reader, error) {
	if firstLineEndsInCR.MatchString(text) {
		text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	}
	header := headerRow.FindStringSubmatch(text)
	if header == nil {
		return nil, errors.New("no line is a header with the column key_hash; " + startFromExport)
	}

	start := headerRow.FindStringIndex(text)[0]
	if hashCell.MatchString(text[:start]) {
		return nil, errors.New("there are keys above the header, as after sorting all rows; move the header to the top")
	}
	emptyLines := strings.Repeat("\n", strings.Count(text[:start], "\n"))
	in := csv.NewReader(strings.NewReader(emptyLines + text[start:]))
	in.Comma = rune(cmp.Or(header[2], header[1], ",")[0])
	in.FieldsPerRecord = -1
	return in, nil
}

// normalizeColumns converts the header's names to lowercase, and validates them.
func normalizeColumns(columns []string) error {
	for i, name := range columns {
		name = strings.ToLower(strings.TrimSpace(name))
		columns[i] = name
		known := slices.Contains(operatorColumns, name) || slices.Contains(requiredColumns, name) || name == "reference"
		switch {
		case known && slices.Contains(columns[:i], name):
			return fmt.Errorf("the column %s is repeated", name)
		case !known && strings.HasPrefix(name, "response"):
			// ignoring a typo would record an incomplete response
			return fmt.Errorf("unknown column %q; the response columns are %s", name, strings.Join(operatorColumns[1:], ", "))
		}
	}
	for _, name := range requiredColumns {
		if !slices.Contains(columns, name) {
			return fmt.Errorf("the column %s is missing; %s", name, startFromExport)
		}
	}
	return nil
}

// nameCells returns a row's cells by column name. A row may omit its last cells.
func nameCells(columns, record []string) (map[string]string, error) {
	cells := make(map[string]string, len(columns))
	for i, value := range record {
		if i < len(columns) {
			cells[columns[i]] = value
		} else if strings.TrimSpace(value) != "" {
			return nil, errors.New("has more cells than the header; quote a cell that contains the separator")
		}
	}
	return cells, nil
}
