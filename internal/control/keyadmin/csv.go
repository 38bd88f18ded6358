package keyadmin

import (
	"bufio"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"idemproxy/internal/dedup"
	"idemproxy/internal/setting"
)

// An Outcome is an operator's finding about a request, as written in the outcome column and the
// audit log.
type Outcome string

// Values of the outcome column. A row with an empty outcome is left alone.
const (
	NotExecuted Outcome = "not-executed"
	Executed    Outcome = "executed"
)

var (
	keyColumns = []string{
		"key_hash", "since", "state", "cause", "route", "instance",
		"method", "path", "request_id", "reference", "reference_inexact",
	}
	operatorColumns = []string{"outcome", "response_status", "response_headers", "response_body"} // empty in an export
	requiredColumns = []string{"key_hash", "since", "state", "cause", "outcome"}
)

// WriteCSV writes keys as CSV with a header row. An operator fills in the last columns, and ReadCSV
// reads the result.
func WriteCSV(w io.Writer, keys []KeyDetails) error {
	out := bufio.NewWriter(w)
	fmt.Fprintln(out, strings.Join(slices.Concat(keyColumns, operatorColumns), ",")) // Flush reports write errors
	for _, k := range keys {
		since := ""
		if !k.Since.IsZero() {
			since = k.Since.UTC().Format("2006-01-02T15:04:05.000Z")
		}
		unreliable := k.ReferenceUnreliable || escapeCell(k.Reference) != k.Reference
		row := []string{
			string(k.ID), since, string(k.State), cmp.Or(k.RecordedError(), k.Cause), k.Route, k.Instance, k.Method,
			k.Path, k.RequestID, k.Reference, strconv.FormatBool(unreliable),
		}
		for i := range row {
			row[i] = quoteCell(escapeCell(row[i]))
		}
		fmt.Fprintln(out, strings.Join(row, ",")+strings.Repeat(",", len(operatorColumns)))
	}
	return out.Flush()
}

// quoteCell quotes a result of escapeCell if necessary. Unlike csv.Writer, it also quotes a cell
// with a semicolon. Many spreadsheets split there too, so a client could fill in later columns.
func quoteCell(s string) string {
	if !strings.ContainsAny(s, `,;"`) && !strings.HasPrefix(s, " ") {
		return s
	}
	return `"` + strings.ReplaceAll(s, `"`, `""`) + `"`
}

// formulaStart matches text that a spreadsheet would evaluate. In many locales, a semicolon also
// starts a cell. A leading apostrophe matches too, which makes the escaping reversible.
var formulaStart = regexp.MustCompile(`(^|;)([ "]*[-=+@'－＝＋＠])`)

// escapeCell makes untrusted text safe for spreadsheets and terminals.
func escapeCell(s string) string {
	s = strings.Map(func(c rune) rune {
		if !unicode.IsPrint(c) {
			return unicode.ReplacementChar
		}
		return c
	}, s)
	return formulaStart.ReplaceAllString(s, "$1'$2")
}

// A Row is a row of an export that an operator has filled in.
type Row struct {
	Line    int // line of the file on which the row starts
	Key     KeyRef
	Outcome Outcome

	// Reference is the value that the operator saw, and so searched for. It is empty if the row has
	// none.
	Reference string
}

// ReferenceChanged reports whether the row describes the current version of its key, but with
// another reference. Spreadsheets rewrite text that looks like a number or a date.
func (r Row) ReferenceChanged(now KeyDetails) bool {
	if r.Reference == "" || r.Key.changed(now) {
		return false
	}
	exported := escapeCell(now.Reference)
	withoutApostrophe := strings.TrimPrefix(exported, "'") // some spreadsheets drop it
	return r.Reference != strings.TrimSpace(exported) && r.Reference != strings.TrimSpace(withoutApostrophe)
}

// maxRowErrors limits the number of invalid rows that ReadCSV reports.
const maxRowErrors = 20

// ReadCSV parses an export that an operator has filled in. If any row is invalid, it returns no
// rows and an error that lists the problems by line.
//
// It accepts what spreadsheets produce: UTF-8 or UTF-16, any line ends, semicolons or tabs as
// separators, lines above the header, empty or short rows, and added or reordered columns.
func ReadCSV(data []byte) ([]Row, error) {
	in, err := newTableReader(string(setting.ToUTF8(data)))
	if err != nil {
		return nil, err
	}
	columns, err := in.Read()
	if err != nil {
		return nil, err
	}
	if err := normalizeColumns(columns); err != nil {
		line, _ := in.FieldPos(0)
		return nil, fmt.Errorf("line %d: %w", line, err)
	}

	var rows []Row
	var errs []error
	lines := map[string]int{} // by key_hash
	for len(errs) < maxRowErrors {
		cells, err := in.Read()
		if err != nil {
			if !errors.Is(err, io.EOF) {
				errs = append(errs, err)
			}
			break
		}
		if strings.TrimSpace(strings.Join(cells, "")) == "" {
			continue
		}

		row, err := parseRow(columns, cells)
		row.Line, _ = in.FieldPos(0)
		if first, repeated := lines[string(row.Key.ID)]; repeated && err == nil {
			err = fmt.Errorf("key_hash: already listed on line %d", first)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("line %d: %w", row.Line, err))
			continue
		}
		rows, lines[string(row.Key.ID)] = append(rows, row), row.Line
	}

	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	return rows, nil
}

// startFromExport is the remedy for a file that lacks a column.
const startFromExport = "start from the output of `idemproxy keys list --failed --csv`, and save it as UTF-8 CSV"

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

// parseRow validates a row.
func parseRow(columns, record []string) (row Row, err error) {
	cells, err := nameCells(columns, record)
	if err != nil {
		return row, err
	}
	cell := func(name string) string { return strings.TrimSpace(cells[name]) }
	// A hash can start with a hyphen, which WriteCSV escapes. Some spreadsheets keep the
	// apostrophe.
	row.Key.ID, err = ParseKeyHash(strings.TrimPrefix(cell("key_hash"), "'"))
	if err != nil {
		return row, err
	}

	row.Outcome = Outcome(strings.NewReplacer(" ", "-", "_", "-").Replace(strings.ToLower(cell("outcome"))))
	hasResponse := cell("response_status")+cell("response_headers")+cell("response_body") != ""
	switch {
	case row.Outcome != "" && row.Outcome != Executed && row.Outcome != NotExecuted:
		return row, fmt.Errorf("outcome: must be %s, %s, or empty", Executed, NotExecuted)
	case hasResponse && row.Outcome != Executed:
		return row, fmt.Errorf("outcome: must be %s, because the row has a response", Executed)
	case row.Outcome == "":
		return row, nil
	}

	row.Reference = cell("reference")
	row.Key.Cause = new(cell("cause"))
	if err := checkResolvable(dedup.KeyState(cell("state")), row.Key, hasResponse); err != nil {
		return row, err
	}
	row.Key.Since, err = parseSince(cell("since"))
	if err != nil {
		return row, err
	}

	if hasResponse {
		row.Key.Response, err = parseResponse(cell("response_status"), cell("response_headers"), cells["response_body"])
	}
	return row, err
}

// parseSince parses an exported timestamp, which a data tool may have rewritten with a space.
func parseSince(cell string) (time.Time, error) {
	since, err := time.Parse(time.RFC3339, strings.Replace(cell, " ", "T", 1))
	if err != nil || since.IsZero() { // a zero time would match any version of the key
		return since, errors.New("since: must be the exported timestamp, such as 2026-03-01T12:34:56.789Z; in a spreadsheet, import the column as text")
	}
	return since, nil
}

// checkResolvable returns an error unless a row with the given state and key may be resolved. A
// request that was still running at the time of the export may have taken effect after the operator
// checked the upstream.
func checkResolvable(state dedup.KeyState, key KeyRef, hasResponse bool) error {
	switch {
	case state == dedup.KeyUnknown && !key.isRecordedError():
		return nil
	case state != dedup.KeyCompleted || !key.isRecordedError():
		return errors.New("state: only unknown outcomes and recorded errors can be resolved, as `keys list --failed --csv` exports them; clear the row's outcome")
	case hasResponse:
		return errors.New("response_status: " + noResponseForError + "; clear the row's response columns")
	default:
		return nil
	}
}

// parseResponse builds a response from its cells. The headers cell has one header per line.
func parseResponse(status, headers, body string) (*ManualResponse, error) {
	r := &ManualResponse{Header: dedup.Fields{}, Body: []byte(body)}
	r.Status, _ = strconv.Atoi(status) // Validate rejects 0
	for line := range strings.Lines(headers) {
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, errors.New("response_headers: each line must have the form 'Name: value'")
		}
		r.Header[name] = append(r.Header[name], strings.TrimSpace(value))
	}
	cells := map[string]string{"status": "response_status", "header": "response_headers", "body": "response_body"}
	if err := r.Validate(cells); err != nil {
		return nil, err
	}
	return r, nil
}
