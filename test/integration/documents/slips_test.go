//go:build unix

package documents

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/support/spreadsheet"
	"idemproxy/test/support/testenv"
)

// This file tests that an operator's ordinary slips with the runbook's script release no paid
// order.

// exportOf returns a provider's export of successful payments.
func exportOf(references ...string) string {
	var export strings.Builder
	export.WriteString("order,status\n")
	for _, reference := range references {
		fmt.Fprintf(&export, "\"%s\",succeeded\n", reference)
	}
	return export.String()
}

// namedSuccesses are edits that give the script two successes which no spreadsheet could have
// written.
var namedSuccesses = []string{`"inv-0"`, `"first"`, `"inv-99"`, `"last"`}

// answers returns the lines of checked.csv, beginning with its header.
func (o *outage) answers() []string {
	raw, err := os.ReadFile(filepath.Join(o.dir, "checked.csv"))
	if err != nil {
		o.t.Fatalf("%v; the script printed:\n%s", err, o.output)
	}
	return slices.Collect(strings.Lines(string(raw)))
}

// Each form has an export of its own, so that the script can't notice the damage in another row.
func TestScriptReleasesNoDamagedReference(t *testing.T) {
	t.Parallel()
	table := slices.Concat(spreadsheet.Table(), spreadsheet.Dates)
	var references []string
	for _, row := range table {
		references = append(references, row.Reference)
	}
	o := newOutage(t, references, []string{"inv-9"})
	check := func(cells ...string) bool {
		o.write("provider.csv", exportOf(append(cells, "first", "last")...))
		return o.check(documentedExport(t), namedSuccesses...)
	}

	check(references...)
	imported := o.answers() // the header, a line for each row of the table, and the unpaid order
	for i, row := range table {
		for _, form := range row.Forms {
			if form != row.Reference && check(form) && strings.Contains(o.answers()[i+1], "not-executed") {
				t.Errorf("%q was not found as %q", row.Reference, form)
				imported[i+1] = o.answers()[i+1]
			}
		}
	}

	check()
	for _, line := range o.answers()[1:] {
		if !strings.Contains(line, "not-executed") && !strings.Contains(line, ",true,") { // an inexact reference
			t.Errorf("an export without any of the references gave the answer %q", line)
		}
	}

	o.write("checked.csv", strings.Join(imported, ""))
	o.wantOneChargeEach()
}

func TestScriptReadsUnrelatedReferences(t *testing.T) {
	t.Parallel()
	for reference, others := range spreadsheet.Unrelated {
		t.Run(reference, func(t *testing.T) {
			t.Parallel()
			o := newOutage(t, others[:1], []string{reference})
			o.write("provider.csv", exportOf(append([]string{"first", "last"}, others...)...))
			o.check(documentedExport(t), namedSuccesses...)
			o.wantOneChargeEach()
		})
	}
}

func TestScriptReadsSimilarNumbers(t *testing.T) {
	t.Parallel()
	for _, series := range spreadsheet.SimilarNumbers {
		t.Run(string(series), func(t *testing.T) {
			t.Parallel()
			paid := []string{series.Reference(17), series.Reference(120), series.Reference(1500)}
			unpaid := []string{series.Reference(3), series.Reference(12), series.Reference(1200), series.Reference(1997)}
			if series == spreadsheet.LongNumbers { // any other may have been rounded to a neighbor, and stays blank
				unpaid = []string{series.Reference(10), series.Reference(1200)}
			}
			export := []string{"first", "last"}
			for i := range 2000 {
				if !slices.Contains(unpaid, series.Reference(i)) {
					export = append(export, series.Reference(i))
				}
			}

			o := newOutage(t, paid, unpaid)
			o.write("provider.csv", exportOf(export...))
			o.check(documentedExport(t), namedSuccesses...)
			o.wantOneChargeEach()
		})
	}
}

// Only the second of two merged exports has been through Excel.
func TestScriptFindsRoundedPartOfExport(t *testing.T) {
	t.Parallel()
	series := spreadsheet.LongNumbers
	paid := []string{series.Reference(3017), series.Reference(3042)}
	export := []string{"inv-0", "inv-99"}
	for i := range 2000 {
		export = append(export, series.Reference(i))
	}
	for _, reference := range paid {
		export = append(export, spreadsheet.CutDigits(reference))
	}
	stray := series.Reference(1017) // sorting has put it among its intact neighbors
	paid = append(paid, stray)
	export[slices.Index(export, stray)] = spreadsheet.CutDigits(stray)

	o := newOutage(t, paid, []string{series.Reference(4000)})
	o.write("provider.csv", exportOf(export...))
	o.check(documentedExport(t))
	o.wantOneChargeEach()
}

// The first of two merged exports has other columns, or the day and the month have changed places.
func TestScriptReleasesNoRowInAnotherForm(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ paid, export string }{
		"more columns":    {"inv-5", "id,merchant_ref,state\nx1,inv-5,succeeded\n" + exportOf("first", "last")},
		"swapped columns": {"inv-5", "state,merchant_ref\nsucceeded,inv-5\n" + exportOf("first", "last")},
		"swapped date":    {"02/01/2027", exportOf("first", "01/02/2027", "last")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutage(t, []string{tt.paid}, []string{"inv-9"})
			o.write("provider.csv", tt.export)
			o.check(documentedExport(t), namedSuccesses...)
			o.wantOneChargeEach()
		})
	}
}

// Orders are charged, wait for a lock while another order succeeds, and then get a 500. An export
// that begins at that success lacks their charges.
func TestScriptReleasesNoChargeBeforeLateError(t *testing.T) {
	t.Parallel()
	o := startOutage(t)
	o.provider.lock.Lock()
	var waiting sync.WaitGroup
	for i := range 5 {
		order := [2]string{fmt.Sprint("paid-", i), fmt.Sprint("inv-", i+1)}
		o.orders = append(o.orders, order)
		waiting.Go(func() { o.send(order) })
	}
	unlock := sync.OnceFunc(o.provider.lock.Unlock)
	defer unlock()
	testenv.Eventually(t, "the orders are charged", func() bool { return len(o.charged()) == 5 })
	o.send([2]string{"earlier", "inv-0"})
	o.period[0] = time.Now()
	unlock()
	waiting.Wait()
	o.send([2]string{"later", "inv-99"})

	o.run(instruction(t, runbook, ">failed.csv"))
	charges := o.charged()
	o.write("provider.csv", exportOf(charges[:slices.Index(charges, "inv-0")+1]...))
	o.check(documentedExport(t))
	if n := strings.Count(o.output, "EARLIER must be from an hour before it"); n != 5 {
		t.Errorf("got %q, want five rows that ask for an earlier success", o.output)
	}
	o.wantOneChargeEach()
}

// The operator merges the exports if the script says so, and otherwise drops the one that it
// rejects.
func TestScriptAsksToMergeProviders(t *testing.T) {
	t.Parallel()
	o := newOutage(t, []string{"card-1", "wallet-1", "wallet-2"}, []string{"card-2"})
	cards, wallet := exportOf("inv-0", "card-1", "inv-99"), exportOf("ok-0", "wallet-1", "wallet-2", "ok-2")
	search := documentedExport(t)
	o.write("provider.csv", cards)
	o.write("wallet.csv", wallet)
	if o.check(search + ", " + strings.Replace(search, "provider.csv", "wallet.csv", 1)) {
		t.Fatal("the script answered, although no success is in both exports")
	}

	const advice = "merge their exports into one file"
	if strings.Contains(o.output, advice) && strings.Contains(readDocument(t, runbook), advice) {
		o.write("provider.csv", cards+wallet)
	}
	o.check(search)
	o.wantOneChargeEach()
}

// A first run has used an export without the paid orders. The operator notices that, but not that
// the second run has stopped, and continues with the import.
func TestStoppedScriptLeavesNoAnswers(t *testing.T) {
	t.Parallel()
	paid := []string{"inv-1", "inv-2", "inv-3"}
	complete := exportOf(append(paid, "inv-0", "inv-99")...)
	for name, rerun := range map[string]func(o *outage, search string){
		"unreadable export": func(o *outage, search string) {
			o.write("provider.csv", complete+"\xe9")
			o.check(search)
		},
		"missing success": func(o *outage, search string) { o.check(search, `"inv-0"`, `"inv-00"`) },
		"invalid time":    func(o *outage, search string) { o.check(search, "parse_time(PERIOD[0])", `parse_time("noon")`) },
		"syntax error": func(o *outage, _ string) {
			o.write("check.py", "SEARCHES = [")
			command := instruction(o.t, runbook, runCheckScript)
			command.text = strings.TrimSpace(command.text) + " || true"
			o.run(command)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutage(t, paid, nil)
			o.write("provider.csv", exportOf("inv-0", "inv-99"))
			if !o.check(documentedExport(t)) {
				t.Fatal(o.output)
			}

			o.write("provider.csv", complete)
			rerun(o, documentedExport(t))
			if o.hasAnswers() {
				t.Errorf("checked.csv exists after the script has printed %q", o.output)
			}
			o.wantOneChargeEach()
		})
	}
}

func TestScriptReadsTitleAndCapitals(t *testing.T) {
	t.Parallel()
	export := exportOf("inv-0", "inv-1", "inv-99")
	for name, content := range map[string]string{
		"title":    "Payments of January 9\n\n" + export,
		"capitals": strings.Replace(export, "order", "Order", 1),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutage(t, []string{"inv-1"}, []string{"inv-2"})
			o.write("provider.csv", content)
			o.check(documentedExport(t))
			o.wantOneChargeEach()
		})
	}
}
