package operations

import (
	"encoding/csv"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"idemproxy/test/e2e/harness"
)

// sendLogged sends a request whose long reference or request ID the proxy is meant to log. Send
// would report that as a leak.
func sendLogged(t *testing.T, p *harness.ControlledProxy, req harness.Request) *harness.Response {
	t.Helper()
	res, err := harness.RoundTrip(p.Addr, req)
	if err != nil {
		t.Fatal(err)
	}
	return res
}

// startWithLostOrders sends one order for each reference, and loses the responses.
func startWithLostOrders(t *testing.T, s harness.Store, references ...string) (*harness.Upstream, *harness.ControlledProxy) {
	t.Helper()
	up := harness.NewUpstream(t, harness.DropConnection())
	p := harness.StartWithControl(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: referenceRoute})
	for _, reference := range references {
		sendLogged(t, p, orderRequest(reference)).WantRejected(t, 502, "upstream_failed")
	}
	up.SetHandler(harness.Created)
	return up, p
}

func TestImportAsPeopleSaveIt(t *testing.T) {
	t.Parallel()
	replace := func(pattern, with string) func(string) string {
		return func(file string) string { return regexp.MustCompile(pattern).ReplaceAllString(file, with) }
	}
	for name, save := range map[string]func(string) string{
		"short rows":     replace(",+\n", "\n"),
		"long rows":      replace(",\n", ",,,\n"),
		"tabs":           replace(",", "\t"),
		"title":          replace("^", "Failed \"payments\"; May, 2027\n\n"),
		"sep":            func(file string) string { return "sep=;\n" + strings.ReplaceAll(file, ",", ";") },
		"CR":             replace("\n", "\r"),
		"space in since": replace(`T([\d:]{8}\.\d+)Z`, " ${1}000+00:00"),
		"UTF-16": func(file string) string {
			file, _ = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(file)
			return file
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := startWithLostOrders(t, harness.MemoryStore(), "free", "lost")
			table := exportKeys(t, p)
			table.mark("free", "not-executed")
			table.mark("lost", "executed")
			var file strings.Builder
			if err := csv.NewWriter(&file).WriteAll(table); err != nil {
				t.Fatal(err)
			}

			wantOutput(t, resolveFile(t, p, save(file.String()), 0), "2 resolved, 0 skipped")
			p.Send(t, orderRequest("free")).WantFresh(t, 201)
			p.Send(t, orderRequest("lost")).WantRejected(t, 409, "response_not_stored")
			up.WantExecutions(t, 3)
		})
	}
}

func TestClientCannotFillInItsOutcome(t *testing.T) {
	t.Parallel()
	up, p := startWithLostOrders(t, harness.MemoryStore())
	up.SetHandler(harness.DropConnection())
	order := orderRequest("inv-1")
	order.Header = append(order.Header, "X-Request-Id: r;inv-1;false;not-executed;;;;")
	sendLogged(t, p, order).WantRejected(t, 502, "upstream_failed")
	file, err := harness.Command("keys", "list", "-c", p.ConfigFile, "--failed", "--csv").Output()
	if err != nil {
		t.Fatal(err)
	}

	// This spreadsheet splits at both separators, except inside quotes.
	in := csv.NewReader(strings.NewReader(strings.ReplaceAll(string(file), ";", ",")))
	in.FieldsPerRecord = -1
	table, err := in.ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	table[1] = table[1][:len(table[0])]
	if outcome := table[1][slices.Index(table[0], "outcome")]; outcome != "" {
		t.Errorf("got the outcome %q, want none", outcome)
	}
	wantOutput(t, export(table).resolve(t, p, 2), "no row is marked")
	sendLogged(t, p, order).WantRejected(t, 409, "outcome_unknown")
	up.WantExecutions(t, 1)
}

// Every order was executed, but the operator searches for what the spreadsheet shows.
func TestImportSkipsChangedReference(t *testing.T) {
	shown := map[string]string{
		"000000123": "123", "1234567890123456789": "1.23456789012346E+018", "12E3": "1.20E+04",
		"SEPT2": "2-Sep", "1,234": "1234", "true": "TRUE",
	}
	harness.ForLocalAndSharedStore(t, func(t *testing.T, s harness.Store) {
		up, p := startWithLostOrders(t, s, append(slices.Collect(maps.Keys(shown)), "4711", "-1", "007")...)
		table := exportKeys(t, p)
		answer := func(exported, shown, outcome string) {
			table.mark(exported, outcome)
			column := slices.Index(table[0], "reference")
			table[slices.IndexFunc(table, func(row []string) bool { return row[column] == exported })][column] = shown
		}
		for reference := range shown {
			answer(reference, shown[reference], "not-executed")
		}
		// These answers are right.
		answer("4711", "4711", "not-executed")
		answer("'-1", "-1", "not-executed")
		answer("007", "7", "executed")

		wantOutput(t, table.resolve(t, p, 1, "--dry-run", "--json"), `"code":"reference_changed"`, "3 would be resolved, 6 skipped")
		wantOutput(t, table.resolve(t, p, 1), "skipped: the row's reference differs", "3 resolved, 6 skipped")
		for reference := range shown {
			sendLogged(t, p, orderRequest(reference)).WantRejected(t, 409, "outcome_unknown")
		}
		p.Send(t, orderRequest("4711")).WantFresh(t, 201)
		p.Send(t, orderRequest("-1")).WantFresh(t, 201)
		p.Send(t, orderRequest("007")).WantRejected(t, 409, "response_not_stored")
		up.WantExecutions(t, 9+2)
	})
}
