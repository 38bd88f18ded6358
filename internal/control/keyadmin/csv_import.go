package keyadmin

import (
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/setting"
)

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
		rows = append(rows, row)
		lines[string(row.Key.ID)] = row.Line
	}

	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	return rows, nil
}

// parseRow converts a CSV record to a Row, and validates it.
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
	case state == dedup.KeyCompleted && !key.isRecordedError() && *key.Cause != "":
		return fmt.Errorf("cause: must be the exported status of a server error or a decline, such as 500, not %q; in a script or a spreadsheet, read the column as text; if the request succeeded, clear the row's outcome", *key.Cause)
	case state != dedup.KeyCompleted || !key.isRecordedError():
		return errors.New("state: only unresolved operations and declines can be resolved, as `keys list --failed --csv` exports them; clear the row's outcome")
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
