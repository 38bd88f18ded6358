//go:build unix

package documents

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// This file tests the runbook's script with a payment provider's data.

// A provider is a service that counts its charges. The first attempt of an order gets a 500 after
// its charge if the key starts with "paid", and without a charge if it starts with "unpaid".
type provider struct {
	mu       sync.Mutex
	attempts map[string]int // by key
	charges  []string       // the references, newest first
	visible  int            // if positive, a search sees only this many charges
	lock     sync.RWMutex   // a request that fails waits for it after its charge
}

func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r.Method == http.MethodGet {
		var found []operation
		reference := r.FormValue("reference")
		if i := slices.Index(p.charges, reference); i >= 0 && (p.visible == 0 || i < p.visible) {
			found = append(found, operation{})
		}
		_ = json.NewEncoder(w).Encode(map[string]any{"data": workingSearch(reference, found)})
		return
	}

	var order struct{ Reference string }
	_ = json.NewDecoder(r.Body).Decode(&order)
	key := r.Header.Get("Idempotency-Key")
	p.attempts[key]++
	fails := p.attempts[key] == 1 && strings.Contains(key, "paid")
	if !fails || strings.HasPrefix(key, "paid") {
		p.charges = slices.Insert(p.charges, 0, order.Reference)
	}
	if fails {
		p.mu.Unlock()
		p.lock.RLock()
		p.mu.Lock()
		p.lock.RUnlock()
		w.WriteHeader(http.StatusInternalServerError)
	}
}

// An outage is a session whose orders have failed between the script's two successes, and whose
// keys have been exported.
type outage struct {
	*session
	provider *provider
	orders   [][2]string  // a key and its reference
	period   [2]time.Time // the times that the script is given for the two successes
}

// startOutage returns an outage that has no orders yet.
func startOutage(t *testing.T) *outage {
	t.Helper()
	testenv.RequireProgram(t, "python3")
	o := &outage{session: newSession(t), provider: &provider{attempts: map[string]int{}}}
	o.period = [2]time.Time{time.Now().Add(-time.Hour), time.Now().Add(2 * time.Hour)}
	api := httptest.NewServer(o.provider)
	t.Cleanup(api.Close)
	o.ports["3000"] = api.Listener.Addr().(*net.TCPAddr).Port
	o.env = append(o.env, "MIN_AGE=1ms")
	o.run(block{pos: "start the proxy", text: runbookProxySetup})
	return o
}

func newOutage(t *testing.T, paid, unpaid []string) *outage {
	t.Helper()
	o := startOutage(t)
	o.orders = [][2]string{{"earlier", "inv-0"}}
	for i, reference := range slices.Concat(paid, unpaid) {
		key := fmt.Sprint("paid-", i)
		if i >= len(paid) {
			key = "un" + key
		}
		// A success follows each failure, so that the proxy delays no request.
		o.orders = append(o.orders, [2]string{key, reference}, [2]string{fmt.Sprint("ok-", i), fmt.Sprint("ok-", i)})
	}
	o.orders = append(o.orders, [2]string{"later", "inv-99"})
	o.sendAll()
	o.run(instruction(t, runbook, ">failed.csv"))
	return o
}

func (o *outage) send(order [2]string) {
	body, _ := json.Marshal(map[string]string{"reference": order[1]})
	req, err := http.NewRequestWithContext(o.t.Context(), http.MethodPost, o.substitute("http://127.0.0.1:8080/payments"), strings.NewReader(string(body)))
	if err != nil {
		o.t.Error(err)
		return
	}
	req.Header.Set("X-Account", "acme")
	req.Header.Set("Idempotency-Key", order[0])
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		o.t.Error(err)
		return
	}
	res.Body.Close()
}

func (o *outage) sendAll() {
	for _, order := range o.orders {
		o.send(order)
	}
}

// charged returns the references that have been charged, newest first.
func (o *outage) charged() []string {
	o.provider.mu.Lock()
	defer o.provider.mu.Unlock()
	return slices.Clone(o.provider.charges)
}

func (o *outage) write(name, content string) {
	if err := os.WriteFile(filepath.Join(o.dir, name), []byte(content), 0o600); err != nil {
		o.t.Fatal(err)
	}
}

// check runs the script with the given list of searches, and reports whether there are answers to
// import. The edits are pairs of old and new text in the script.
func (o *outage) check(searches string, edits ...string) bool {
	script := withCheckScript(o.t, block{pos: "the script", text: runCheckScript + " || true"})
	script.text = strings.NewReplacer(edits...).Replace(script.text)
	script.text = strings.Replace(script.text, "SEARCHES = [search]", "SEARCHES = ["+searches+"]", 1)
	period := fmt.Sprintf("PERIOD = (%q, %q)", o.period[0].Format(time.RFC3339Nano), o.period[1].Format(time.RFC3339Nano))
	script.text = strings.Replace(script.text, "PERIOD = None", period, 1)
	o.run(script)
	return o.hasAnswers()
}

func (o *outage) hasAnswers() bool {
	_, err := os.Stat(filepath.Join(o.dir, "checked.csv"))
	return err == nil
}

// wantOneChargeEach imports any answers, and retries every order.
func (o *outage) wantOneChargeEach() {
	o.t.Helper()
	if o.hasAnswers() && strings.Contains(strings.Join(o.answers(), ""), "executed") {
		o.run(instruction(o.t, runbook, "--from-file checked.csv"))
	}
	o.sendAll()

	charges := map[string]int{}
	for _, reference := range o.charged() {
		charges[reference]++
	}
	for _, order := range o.orders {
		if n := charges[order[1]]; n != 1 {
			o.t.Errorf("%s: got %d charges, want 1", order[1], n)
		}
	}
}

// documentedExport returns the search of provider.csv that the runbook shows.
func documentedExport(t *testing.T) string {
	t.Helper()
	_, rest, _ := strings.Cut(readDocument(t, runbook), "`SEARCHES = [search, ")
	search, _, found := strings.Cut(rest, "]`")
	if !found {
		t.Fatal("the runbook has no search of an export")
	}
	return search
}

func TestScriptNeedsOlderPages(t *testing.T) {
	t.Parallel()
	o := newOutage(t, []string{"inv-1", "inv-2", "inv-3"}, []string{"inv-4"})
	limit := func(charges int) {
		o.provider.mu.Lock()
		defer o.provider.mu.Unlock()
		o.provider.visible = charges
	}

	limit(4)
	if !o.check("search") {
		if !strings.Contains(o.output, "no pages are missing") {
			t.Errorf("got %q, want a hint about missing pages", o.output)
		}
		limit(0)
		o.check("search")
	}
	o.wantOneChargeEach()
}

func TestScriptSearchesPagesOfJSON(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "jq")
	o := newOutage(t, []string{"INV/2027/5", "café-7", `Smith, "J"`, "1001"}, []string{"1999", "INV/2027/50"})
	page := func(orders ...string) string {
		for i, order := range orders {
			orders[i] = `{"amount": 1999, "metadata": {"order": ` + order + `}, "status": "succeeded"}`
		}
		return `{"data": [` + strings.Join(orders, ",") + "]}"
	}
	convert := instruction(t, runbook, "page-*.json")
	convert.text = strings.TrimSpace(convert.text) + " || true"
	pages := []string{page(`"inv-99"`, "1001"), page(`"Smith, \"J\""`, `"caf\u00e9-7"`), page(`"INV\/2027\/5"`, `"inv-0"`)}
	check := func(pages ...string) bool {
		for i, content := range pages {
			o.write(fmt.Sprintf("page-%d.json", i+1), content)
		}
		o.run(convert)
		return o.check(documentedExport(t))
	}

	for _, broken := range []string{"", `{"error": "rate limit"}`, pages[1][:40], page("null"), page(), pages[0]} {
		if check(pages[0], broken, pages[2]) {
			t.Errorf("the script answered although the second page was %q", broken)
		}
	}
	if check(pages[0], pages[1], page(`"INV\/2027\/5"`)) {
		t.Error("the script answered without the oldest payment")
	}
	if !check(pages...) {
		t.Fatal(o.output)
	}
	o.wantOneChargeEach()
}

const exportStart = "order,amount,status\ninv-0,5,succeeded\ninv-99,5,succeeded\n"

// The export has both successes of another incident, but no payment of this one.
func TestScriptReleasesNothingOutsideExportsPeriod(t *testing.T) {
	t.Parallel()
	o := newOutage(t, []string{"inv-1"}, nil)
	incident := o.period
	o.write("provider.csv", exportStart)
	for _, shift := range []time.Duration{-24 * time.Hour, -90 * time.Minute, -59 * time.Minute, 24 * time.Hour} {
		o.period = [2]time.Time{time.Now().Add(shift), time.Now().Add(shift + 2*time.Hour)}
		if o.check(documentedExport(t)); !strings.Contains(o.output, "inv-1 500 left blank: EARLIER must be from an hour before it") {
			t.Errorf("with a period that begins in %v: got %q, want the row to stay blank", shift, o.output)
		}
	}

	o.period = incident
	o.write("provider.csv", exportStart+"inv-1,5,succeeded\n")
	o.check(documentedExport(t))
	o.wantOneChargeEach()
}

// No row has its reference as the proxy has recorded it, or proves a single payment.
func TestScriptReleasesNothingThatExportMayName(t *testing.T) {
	t.Parallel()
	var references []string
	export := exportStart
	for reference, rows := range map[string]string{
		"pending-1":           "pending-1,1999,processing",
		"twice-1":             "twice-1,5,succeeded\ntwice-1,5,succeeded",
		"retried-1":           "retried-1,5,failed\nretried-1,5,succeeded",
		"case-1":              "CASE-1,5,succeeded",
		"000123":              "123,5,succeeded",
		"1001":                "1001.0,5,succeeded",
		"2002":                `"2,002",5,succeeded`,
		"0456":                `"=""0456""",5,succeeded`,
		"1234567890123456789": "1234567890123450000,5,succeeded",
		"café-7":              "cafÃ©-7,5,succeeded",
		"注文-81":               "??-81,5,succeeded",
		"INV/2027/5":          `INV\/2027\/5,5,succeeded`,
		"A&B":                 "A&amp;B,5,succeeded",
		"dash-1":              "dash–1,5,succeeded",
		"second-1":            `"first-1, second-1",5,succeeded`,
		"swallowed-1":         "other-1,\"5,succeeded\nswallowed-1,5,succeeded\nother-2,5\",succeeded",
	} {
		references = append(references, reference)
		export += rows + "\n"
	}
	o := newOutage(t, references, []string{"inv-9", "1999"})
	o.write("provider.csv", export)
	o.check(documentedExport(t))
	o.wantOneChargeEach()
}

func TestScriptReadsSavedExports(t *testing.T) {
	t.Parallel()
	o := newOutage(t, []string{"café-7", "2027-01"}, []string{"inv-9", "123000000001"})
	const export = exportStart + "café-7,5,succeeded\n2027-01,5,succeeded\n"
	replace := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(export) }
	const clean = "café-7 500 executed\n2027-01 500 executed\ninv-9 500 not-executed\n123000000001 500 not-executed\n"

	for name, c := range map[string]struct{ content, output string }{
		"clean":            {export, clean},
		"Excel's UTF-8":    {"\ufeff" + replace("\n", "\r\n"), clean},
		"uppercase status": {replace("succeeded", "SUCCEEDED"), clean},
		"exponent":         {export + "1.23E+11,5,succeeded\n", "123000000001 500 left blank"},
		"semicolons":       {replace(",", ";"), clean},
		"tabs":             {replace(",", "\t"), clean},
		"padded cells":     {replace(",", " , "), clean},
		"empty rows":       {export + "\n,,\n", clean},
		"repeated header":  {export + "order,amount,status\n", clean},
		"date":             {replace("2027-01", "46388"), "2027-01 500 left blank: provider.csv found ['a spreadsheet may have"},
		"Windows-1252":     {replace("é", "\xe9"), "is not encoded in UTF-8"},
		"title":            {"Payments by order, status, and day\n\n" + replace(",", ";"), clean},
		"padded title":     {"Payments,,\nAccount:,acme,\n,,\n" + export, clean},
		"capitals":         {replace("order", "Order", "status", "STATUS"), clean},
		"similar column":   {replace("amount", "Order"), clean},
		"sorted rows":      {"2027-01,5,succeeded\ncafé-7,5,succeeded\n" + exportStart, clean},
		"empty file":       {"", "exactly once"},
		"two columns":      {replace("amount", "order"), "['order', 'status'] exactly once"},
		"no reference":     {export + " ,5,succeeded\n", "line 6: the row has no reference"},
		"shifted cells":    {export + "x,inv-9,5,succeeded\n", "line 6: the row has 4 cells"},
		"other header":     {export + "amount,order,status\n5,inv-9,succeeded\n", "line 6: another header"},
		"open quote":       {export + "\"x,5,succeeded\ninv-9,5,succeeded\n", "stray quote"},
		"other statuses":   {replace("succeeded", "Paid"), "has the status 'Paid'"},
	} {
		o.write("provider.csv", c.content)
		wrote := o.check(documentedExport(t))
		if !strings.Contains(o.output, c.output) || wrote != strings.Contains(c.output, " 500 ") {
			t.Errorf("%s: got %q and wrote answers = %v, want %q", name, o.output, wrote, c.output)
		}
	}

	o.write("provider.csv", export)
	o.check(documentedExport(t))
	o.wantOneChargeEach()
}
