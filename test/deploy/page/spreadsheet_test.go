package page

import (
	"fmt"
	"maps"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/test/support/spreadsheet"
	"idemproxy/test/support/testenv"
)

// TestSpreadsheetTable checks that the table of damaged references has the forms that LibreOffice
// saves. With UPDATE_GOLDEN=1, it fills in the table instead.
func TestSpreadsheetTable(t *testing.T) {
	t.Parallel()
	const file = "../../support/spreadsheet/references.tsv"
	soffice := testenv.RequireProgram(t, "soffice")
	profile := t.TempDir()
	var references []string
	lines := []string{"reference"}
	for _, row := range spreadsheet.Table() {
		references = append(references, row.Reference)
		lines = append(lines, row.Reference)
	}
	addColumn := func(name string, cells []string) {
		if len(cells) != len(references) {
			t.Fatalf("%s: got %d rows, want %d", name, len(cells), len(references))
		}
		for i, cell := range append([]string{name}, cells...) {
			lines[i] += "\t" + cell
		}
	}

	for _, locale := range []string{"en_US", "de_DE"} {
		addColumn("LibreOffice "+locale, openAndSave(t, soffice, profile, locale, false, references))
		addColumn("LibreOffice "+locale+", special numbers", openAndSave(t, soffice, profile, locale, true, references))
	}
	var cut, rounded []string
	for _, reference := range references {
		cut = append(cut, spreadsheet.CutDigits(reference))
		rounded = append(rounded, roundDigits(reference))
	}
	addColumn("Excel's 15 digits, cut (computed)", cut)
	addColumn("Excel's 15 digits, rounded (computed)", rounded)

	want := strings.Join(lines, "\n") + "\n"
	if os.Getenv("UPDATE_GOLDEN") != "" {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(file); err != nil || string(got) != want {
		t.Errorf("%s is out of date (%v). Run this test with UPDATE_GOLDEN=1 to get:\n%s", file, err, want)
	}
}

// openAndSave passes a CSV file with one column through LibreOffice Calc. With special set, Calc
// also detects dates, times and amounts, as Excel always does.
func openAndSave(t *testing.T, soffice, profile, locale string, special bool, cells []string) []string {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "export.csv"), []byte(strings.Join(cells, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const format = "9,34,76" // tabs, double quotes, and UTF-8
	cmd := exec.CommandContext(t.Context(), soffice, "-env:UserInstallation=file://"+profile, "--headless",
		fmt.Sprintf("--infilter=CSV:%s,1,,0,false,%t", format, special),
		"--convert-to", "csv:Text - txt - csv (StarCalc):"+format, "--outdir", "saved", "export.csv")
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "LC_ALL="+locale+".UTF-8")
	out, runErr := cmd.CombinedOutput()
	raw, err := os.ReadFile(filepath.Join(dir, "saved/export.csv"))
	if runErr != nil || err != nil {
		t.Fatalf("run LibreOffice: %v, %v\n%s", runErr, err, out)
	}

	// A date without a year gets the current one, but the table must not change each January.
	saved := strings.Split(strings.TrimSpace(string(raw)), "\n")
	for i := range min(len(saved), len(cells)) {
		if start, ok := strings.CutSuffix(saved[i], time.Now().Format("06")); ok && slices.Contains([]string{"5/6", "7.8."}, cells[i]) {
			saved[i] = start + "27"
		}
	}
	return saved
}

// roundDigits is like [spreadsheet.CutDigits], but rounds to the nearest number, as Excel does with
// one that it reads from a workbook or a database.
func roundDigits(reference string) string {
	if spreadsheet.CutDigits(reference) == reference {
		return reference
	}
	n, _ := new(big.Int).SetString(reference, 10)
	half, _ := new(big.Int).SetString("5"+strings.Repeat("0", len(n.String())-16), 10)
	return spreadsheet.CutDigits(n.Add(n, half).String())
}

// An outage is a page whose paid and unpaid orders have unknown outcomes.
type outage struct {
	*tab
	proxy        *proxy
	upstream     *upstream
	paid, unpaid []string // references
}

func openOutage(t *testing.T, paid, unpaid []string) *outage {
	t.Helper()
	u := newUpstream(t)
	p := start(t, setup{upstream: u.URL, routes: referenceRoutes})
	for i, reference := range paid {
		p.loseResponse(t, fmt.Sprint("drop-", i), "/api/payments/a", "req", reference)
	}
	for i, reference := range unpaid {
		p.loseResponse(t, fmt.Sprint("gateway-", i), "/api/payments/a", "req", reference)
	}
	b := open(t, p.control, "/#token="+token, "")
	b.waitRows(len(paid) + len(unpaid))
	return &outage{tab: b, proxy: p, upstream: u, paid: paid, unpaid: unpaid}
}

// pasteLines replaces the search text in one step. With paste, Chromium inserts each line
// separately, which is too slow for thousands.
func (b *tab) pasteLines(lines []string) {
	b.t.Helper()
	js[bool](b, "Object.assign(document.querySelector('#search'), {value: "+quote(strings.Join(lines, "\n"))+"}).dispatchEvent(new Event('input'))")
}

// resolveByList marks the keys that a list finds as executed, and releases the rest. If the page
// rejects the list, the operator pastes the original references instead.
func (o *outage) resolveByList(list ...string) {
	o.t.Helper()
	o.pasteLines(list)
	if o.isRejected() {
		o.pasteLines(o.paid)
	}
	o.until("!/not all keys/i.test(document.querySelector('#match-note').innerText)") // a scan moves the buttons
	if o.offersSelectAll() {
		o.click("#all")
		o.click("#executed")
		o.confirm()
		o.waitText("#resolved", "as executed.")
	}
	o.paste("#search", " ")
	o.releaseAll(len(o.references("tr")))
}

// wantOneChargeEach retries every order.
func (o *outage) wantOneChargeEach() {
	o.t.Helper()
	retry := func(key, reference string, failedAttempts int) {
		o.proxy.send(o.t, "/api/payments/a", key, `{"ref":`+quote(reference)+`}`)
		if charges := o.upstream.executed(key) - failedAttempts; charges != 1 {
			o.t.Errorf("%s: got %d charges, want 1", reference, charges)
		}
	}
	for i, reference := range o.paid {
		retry(fmt.Sprint("drop-", i), reference, 0)
	}
	for i, reference := range o.unpaid {
		retry(fmt.Sprint("gateway-", i), reference, 1)
	}
}

// searchOneKey returns what a pasted list says about one of the page's keys: "rejected", "found" or
// "missing". The search sees no other key, so it can't reject the list because of one.
func (b *tab) searchOneKey(index int, list string) string {
	b.t.Helper()
	return js[string](b, fmt.Sprintf(`import("/search.js").then(({ newSearch }) => {
		const { rejection, found } = newSearch(%s).run([document.querySelector("#keys").children[%d].key]);
		return rejection ? "rejected" : found.length > 0 ? "found" : "missing";
	})`, quote(list), index))
}

func TestListReleasesNoDamagedReference(t *testing.T) {
	t.Parallel()
	table := spreadsheet.Table()
	var references []string
	for _, row := range table {
		references = append(references, row.Reference)
	}
	o := openOutage(t, references, []string{"unpaid"})
	if got := o.references("tr")[:len(table)]; !slices.Equal(got, references) {
		t.Fatalf("got the rows %q, want %q", got, references)
	}

	missing := []int{len(table)} // the unpaid order
	for i, row := range table {
		for list, want := range map[string]string{"other\nanother": "missing", row.Reference + "\nother": "found"} {
			if got := o.searchOneKey(i, list); got != want {
				t.Errorf("%q in the list %q: got %s, want %s", row.Reference, list, got, want)
			}
		}
		isMissed := func(form string) bool { return o.searchOneKey(i, form+"\nother") == "missing" }
		if n := slices.IndexFunc(row.Forms, isMissed); n >= 0 {
			t.Errorf("%q was not found as %q", row.Reference, row.Forms[n])
			missing = append(missing, i)
		}
	}

	for _, i := range missing {
		o.click(fmt.Sprintf("#keys tr:nth-child(%d) input", i+1))
	}
	o.click("#release")
	o.confirm()
	o.waitText("#resolved", fmt.Sprintf("Released %d key", len(missing)))
	o.wantOneChargeEach()
}

func TestListWithDatesIsRejected(t *testing.T) {
	t.Parallel()
	var references []string
	for _, row := range spreadsheet.Dates {
		references = append(references, row.Reference)
	}
	b := openWithReferences(t, references...)
	for i, row := range spreadsheet.Dates {
		for _, form := range row.Forms {
			if got := b.searchOneKey(i, form+"\nother"); got != "rejected" {
				t.Errorf("%q as %q: got %s, want rejected", row.Reference, form, got)
			}
		}
	}
}

func TestListOfUnrelatedReferencesIsRead(t *testing.T) {
	t.Parallel()
	references := slices.Sorted(maps.Keys(spreadsheet.Unrelated))
	b := openWithReferences(t, references...)
	for i, reference := range references {
		for _, other := range spreadsheet.Unrelated[reference] {
			if got := b.searchOneKey(i, other); got != "missing" {
				t.Errorf("%q in the list %q: got %s, want missing", reference, other, got)
			}
		}
	}
}

// If the line 2027-01-08 matches one key exactly, the page doesn't take it for another key's
// damaged reference, unless that reference has the same numbers, as 2027-1-8 does.
func TestListOfDateLikeReferences(t *testing.T) {
	t.Parallel()
	paid := []string{"JAN-99", "2027-01-09", "48213"}
	o := openOutage(t, paid, []string{"JAN-101", "1002-1", "2027-1-8"})
	o.pasteLines(paid)
	o.waitText("#match-note", "Found 3 of 3.")
	o.resolveByList(paid...)
	o.wantOneChargeEach()

	b := openWithReferences(t, "2027-1-8", "2027-01-08")
	b.paste("#search", "2027-01-08\nother")
	b.waitText("#list-error", "may be what a spreadsheet has made of “2027-1-8”")

	b = openWithReferences(t, "2027-1", "inv-27")
	b.paste("#search", "ene-27\ninv-27")
	b.waitText("#list-error", "Line 1, “ene-27”, may be what a spreadsheet has made of “2027-1”")
}

// The page rejects a list that has a line such as Jan-27 or 1E+15, because a spreadsheet has
// probably changed it. A line that matches a key's reference is accepted.
func TestSpreadsheetNotationIsRejected(t *testing.T) {
	t.Parallel()
	b := openWithReferences(t, "inv-1", "5e+3")
	for _, line := range []string{"1.23457E+19", "1,2e+11", "1E+020", "Jan-27", "9-Oct"} {
		b.paste("#search", "inv-1\n"+line)
		want := "Line 2, “" + line + "”, seems to have been turned into a number or a date by a spreadsheet"
		if got := b.text("#list-error"); !strings.Contains(got, want) || b.offersSelectAll() {
			t.Errorf("got %q, want %q and no checkbox for all keys", got, want)
		}
	}

	b.paste("#search", "inv-1\n5e+3")
	b.waitText("#match-note", "Found 2 of 2.")
}

func TestDamagedListChargesEachOrderOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ paid, list []string }{
		"rounded":    {[]string{"2027010919300017", "2027010919300030"}, []string{"2027010919300010", "2027010919300030"}},
		"final zero": {[]string{"2027.0119", "2027.0120", "2027.0130"}, []string{"2027.0119", "2027.012", "2027.013"}},
		"date":       {[]string{"1/7/2027", "inv-1"}, []string{"01/07/27", "inv-1"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := openOutage(t, c.paid, []string{"2027.0121"})
			o.resolveByList(c.list...)
			o.wantOneChargeEach()
		})
	}
}

func TestListOfSimilarNumbersIsRead(t *testing.T) {
	t.Parallel()
	for _, series := range spreadsheet.SimilarNumbers {
		t.Run(string(series), func(t *testing.T) {
			t.Parallel()
			paid := []string{series.Reference(17), series.Reference(120), series.Reference(1500)}
			unpaid := []string{series.Reference(3), series.Reference(12), series.Reference(1200), series.Reference(1997)}
			var list []string
			for i := range 2000 {
				if !slices.Contains(unpaid, series.Reference(i)) {
					list = append(list, series.Reference(i))
				}
			}

			o := openOutage(t, paid, unpaid)
			o.pasteLines(list)
			o.waitText("#match-note", "Found 3 of 1,996.")
			o.resolveByList(list...)
			o.wantOneChargeEach()
		})
	}
}

// Only the second of two merged lists has been through Excel.
func TestListWithRoundedPart(t *testing.T) {
	t.Parallel()
	series := spreadsheet.LongNumbers
	paid := []string{series.Reference(3017), series.Reference(3042)}
	var list []string
	for i := range 2000 {
		list = append(list, series.Reference(i))
	}
	for _, reference := range paid {
		list = append(list, spreadsheet.CutDigits(reference))
	}

	o := openOutage(t, paid, []string{series.Reference(4000)})
	o.resolveByList(list...)
	o.wantOneChargeEach()
}

// Sorting has put the only rounded reference of a merged list among intact ones.
func TestListWithOneRoundedLine(t *testing.T) {
	t.Parallel()
	const paid = "2027011007450017"
	var list []string
	for i := range 200 {
		list = append(list, spreadsheet.LongNumbers.Reference(i))
	}

	o := openOutage(t, []string{paid}, []string{spreadsheet.LongNumbers.Reference(4000)})
	o.resolveByList(slices.Insert(list, 100, spreadsheet.CutDigits(paid))...)
	o.wantOneChargeEach()
}

// The paid order's damaged reference is exactly that of an unpaid order.
func TestDamagedReferenceMatchesAnotherKey(t *testing.T) {
	t.Parallel()
	o := openOutage(t, []string{"2027.0120"}, []string{"2027.012"})
	o.paste("#search", "2027.012\nother")
	o.waitText("#list-error", "Line 1, “2027.012”, may be what a spreadsheet has made of “2027.0120”.")

	// The page asks the operator to check that key by hand, and to resolve it first.
	o.paste("#search", "2027.0120")
	o.click("#all")
	o.click("#executed")
	o.confirm()
	o.waitText("#resolved", "Marked 1 key as executed.")
	o.paste("#search", " ")
	o.releaseAll(1)
	o.wantOneChargeEach()
}
