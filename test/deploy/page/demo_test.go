package page

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

// startDemo runs `idemproxy demo` and returns the proxy's URL.
func startDemo(t *testing.T) string {
	t.Helper()
	address := testenv.FreeAddr()
	testenv.StartProcess(t, testenv.Command(suite.binary, "demo", "--listen", address), testenv.Responds("http://"+address, http.StatusOK))
	return "http://" + address
}

// totalCharges returns the number of charges that the demo's API has created.
func totalCharges(t *testing.T, url string) int {
	t.Helper()
	res, err := http.Get(url + "/payments")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	var body struct {
		Charges int `json:"charges"`
	}
	if err := json.NewDecoder(res.Body).Decode(&body); err != nil {
		t.Fatal(err)
	}
	return body.Charges
}

// On the demo's first page, a repeated payment is charged twice without the proxy and once with it,
// even if the client times out or the first response is lost.
func TestDemoPayments(t *testing.T) {
	t.Parallel()
	url := startDemo(t)
	b := open(t, url, "/", `network: Failed to load resource: the server responded with a status of (502|409) .*`)
	for _, tc := range []struct {
		card    string
		steps   string // regular expression
		charges int
		others  int // charges for other payments
	}{
		{"#twice-unguarded", `^201: the API created .*\n201: the API created`, 2, 0},
		{"#twice-guarded", `^201: the API created .*\n201: idemproxy replayed`, 1, 0},
		{"#timeout-unguarded", `^Timeout: .*\n201: the API created .*$`, 2, 0},
		{"#timeout-guarded", `^Timeout: .*\n201: the retry waited .* pay_\w+\.$`, 1, 0},
		{"#lost-unguarded", `^502: .*\n201: the API created`, 2, 0},
		{"#lost-guarded", `^502: .*\n409: the outcome is unknown`, 1, 0},
		{"#lost-resent", `^201: another customer.*\n201: .* idemproxy resent .*\n201: idemproxy replayed`, 1, 1},
	} {
		before := totalCharges(t, url)
		b.click(tc.card + " button")
		b.waitText(tc.card+" .charges", "charge")
		if got := totalCharges(t, url) - before - tc.others; got != tc.charges {
			t.Fatalf("%s: got %d charges, want %d", tc.card, got, tc.charges)
		}
		b.waitText(tc.card+" .charges", fmt.Sprint(tc.charges, " charge"))
		if got := js[string](b, "document.querySelector("+quote(tc.card+" ol")+").innerText"); !regexp.MustCompile(tc.steps).MatchString(got) {
			t.Errorf("%s: got steps %q, want a match for %q", tc.card, got, tc.steps)
		}
	}
	b.checkAccessibility("payments")

	// The visitor resolves the held key on the status page, and the next retry gets the recorded
	// response.
	before, status := totalCharges(t, url), openUnrestricted(t, url)
	status.navigateBy("location.href = " + quote(js[string](b, "document.querySelector('.held a').href")))
	key := js[string](b, "document.querySelector('.held code').textContent")
	status.waitText("#keys", key)
	status.fill("#key", key)
	status.click("#by-key button")
	status.waitState("unknown")
	status.click("#found details summary")
	status.fill("#record-body", `{"paid": true}`)
	status.click("#record button")
	status.confirm()
	status.waitState("completed")
	b.click(".held button")
	b.waitText("#lost-guarded ol", "201: idemproxy replayed the response that you recorded")
	if got := totalCharges(t, url); got != before {
		t.Errorf("got %d charges after the retry, want %d", got, before)
	}
	status.wantNoDemoWarnings(url)
}

// wantNoDemoWarnings opens the status page of the demo at url, and checks that it shows no warning.
func (b *tab) wantNoDemoWarnings(url string) {
	b.t.Helper()
	b.navigateBy("location.href = " + quote(url+"/status"))
	b.waitText("#summary", "Unknown outcomes")
	if got := js[[]string](b, "[...document.querySelectorAll(':is(#notices, #warnings) > *, #summary [data-tone=warn]')].map((e) => e.innerText)"); len(got) > 0 {
		b.t.Errorf("the demo raised warnings: %q", got)
	}
}

// The demo's streaming page shows the complete response exactly once, even if the user
// interrupts the connection.
func TestDemoStream(t *testing.T) {
	t.Parallel()
	url := startDemo(t)
	b := open(t, url, "/stream", "")
	for i := range 2 {
		b.waitText("#response", []string{"word by word", "I keep generating"}[i])
		b.waitText("#state", "Streaming the response.") // a click does nothing while the page reconnects
		b.click("#button")
		b.waitText("#broken", fmt.Sprint(i+1))
		b.screenshot(fmt.Sprint("demo-broken-", i))
		if !js[bool](b, "document.activeElement.id === 'button'") {
			t.Error("the button has lost the focus")
		}
	}
	b.waitText("#state", "Streaming the response.")
	b.checkAccessibility("demo")
	b.waitText("#state", "is complete")
	b.screenshot("demo-end")
	text := strings.ReplaceAll(js[string](b, shown), "connection broken", "")
	if !strings.HasPrefix(text, "Response no. 1. I am generating") || !strings.HasSuffix(text, "all of it again. ") || strings.Count(text, "word by word") != 1 {
		t.Errorf("got text %q, want the whole response exactly once", text)
	}
	if requests := js[string](b, "document.querySelector('#requests').textContent"); requests != "1" {
		t.Errorf("got %s upstream requests, want 1", requests)
	}
	openUnrestricted(t, url).wantNoDemoWarnings(url)
}
