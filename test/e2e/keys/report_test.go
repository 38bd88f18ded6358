package keys

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
)

var reportStride = flag.Int("report-stride", 11, "TestReportStatesEveryHarm tests every nth combination of settings")

// combinations returns routes with every nth combination of the settings. n must have no factor in
// common with the number of choices for any setting, or some choices are never made.
func combinations(n int, jwksURL string) (routes []string) {
	const lookup = `on_unknown_outcome: reconcile, reference: {json: /ref}, reconcile: {url: "/items?ref={reference}", match: /ref, status: 201`
	dimensions := [][]string{
		{
			"", "identity_header: X-Account", "identity_header: X-Claims", "identity_header: Authorization", "tenant_header: X-Shop",
			"identity: {headers: [X-Account], on_missing: anonymous}", "identity: {from: [{cookie: s}]}", "identity: {from: [{query: user}]}",
			fmt.Sprintf("identity: {jwt: {claim: sub, jwks_url: %q}}", jwksURL),
		},
		{"", "header_name: [], missing_header: derive, key_from: [{json: /ref}]", "header_name: [], missing_header: derive, key_from: [{fingerprint: 1h}]"},
		{"", "fingerprint: {enabled: false}", "fingerprint: {parts: [method, path]}", "fingerprint: {headers: [Accept-Language]}"},
		{"", "replay_scope_headers: []"},
		{"", "release_statuses: [400, 422]", "release_statuses: [401, 5xx]"},
		{"", "on_unknown_outcome: release", "on_unknown_outcome: resend", lookup + "}", lookup + ", done_if: {json: /state, equals: paid}}"},
	}
	for i := 0; ; i += n {
		route, rest := fmt.Sprintf("  - {name: r%d, path: /r%d/, scope_by_route: true, methods: [POST]", i, i), i
		for _, choices := range dimensions {
			route, rest = strings.TrimSuffix(route+", "+choices[rest%len(choices)], ", "), rest/len(choices)
		}
		if rest > 0 {
			return routes
		}
		routes = append(routes, route+"}")
	}
}

// validRoutes drops the routes that validate rejects.
func validRoutes(t *testing.T, routes []string) (valid []string) {
	file := t.TempDir() + "/all.yaml"
	harness.WriteFile(t, file, "store: {type: memory}\nroutes:\n"+strings.Join(routes, "\n"))
	_, stdout, _ := harness.Run(t, "validate", "--json", file)
	for i, route := range routes {
		if !strings.Contains(stdout, fmt.Sprintf(`"setting": "routes[%d]`, i)) {
			valid = append(valid, route)
		}
	}
	return valid
}

// A payment is what the user intends. It should have exactly one effect.
type payment struct {
	User, Path string
	Ref        string `json:"ref"`
	Amount     int    `json:"amount"`
	State      string `json:"state"`
}

// A bank counts effects, and fails as each request's X-Fault says. It deduplicates only if
// X-Deduplicate is set.
type bank struct {
	mu      sync.Mutex
	effects map[payment]int
	items   []payment
	results map[string]payment // by operation ID
}

func (b *bank) handle(w http.ResponseWriter, r *harness.UpstreamRequest) {
	b.mu.Lock()
	defer b.mu.Unlock()
	path, query, _ := strings.Cut(r.Target, "?")
	if r.Method == http.MethodGet {
		b.lookUp(w, strings.TrimPrefix(query, "ref="), r.Header.Get("X-Account"))
		return
	}
	fault, id := r.Header.Get("X-Fault"), r.Header.Get("Idempotency-Operation")
	if status, err := strconv.Atoi(fault); err == nil {
		w.WriteHeader(status)
		return
	}
	p, known := b.results[id]
	if !known {
		p = payment{User: r.Header.Get("X-User"), Path: path}
		_ = json.Unmarshal(r.Body, &p)
		if fault != "declined" {
			b.effects[p]++
		}
		p.State = cmp.Or(map[string]string{"declined": "declined"}[fault], "paid")
		b.items = append(b.items, p)
	}
	if r.Header.Get("X-Deduplicate") == "true" {
		b.results[id] = p
		w.Header().Set("Idempotency-Operation", id)
	}
	switch {
	case fault != "":
		w.WriteHeader(http.StatusGatewayTimeout)
	case p.State == "declined":
		w.WriteHeader(http.StatusPaymentRequired)
	default:
		w.WriteHeader(http.StatusCreated)
		_ = json.NewEncoder(w).Encode(p)
	}
}

// lookUp lists the account's items. Without an account, it trusts the request.
func (b *bank) lookUp(w http.ResponseWriter, ref, account string) {
	found := []payment{}
	for _, p := range b.items {
		if p.Ref == ref && (account == "" || p.User == account) {
			found = append(found, p)
		}
	}
	_ = json.NewEncoder(w).Encode(found)
}

// A trial runs the scenarios on one route, and compares any harm with the route's report.
type trial struct {
	*testing.T
	proxy  *harness.Proxy
	bank   *bank
	report guarantee
	tokens map[string]string // by session
	harms  map[string]int    // how often each kind of harm has occurred
}

// An attempt is a request, with each value under the name that reports use for it.
type attempt struct {
	payment
	values map[string]string
}

func (t *trial) newPayment() payment {
	ref := harness.Unique("ref")
	return payment{User: "ann", Path: "/" + t.report.Name + "/" + ref, Ref: ref, Amount: 1}
}

// attempt returns a request for p in the user's first or second session.
func (t *trial) attempt(p payment, session int) attempt {
	s := p.User + strconv.Itoa(session)
	return attempt{p, map[string]string{
		"X-Account": p.User, "X-Claims": s, "Authorization": "Bearer " + t.tokens[s], "cookie s": s, "token claim sub": p.User,
		"query user": p.User, "X-Shop": "shop", "Accept-Language": "en",
	}}
}

// without returns a as it is sent by a client that lacks some of the credentials.
func (a attempt) without(names ...string) attempt {
	a.values = maps.Clone(a.values)
	for _, name := range names {
		a.values[name] = ""
	}
	return a
}

// differences returns the names of the values that differ.
func (a attempt) differences(b attempt) (names []string) {
	for name, value := range a.values {
		if value != b.values[name] {
			names = append(names, name)
		}
	}
	return names
}

// send returns the status, and the payment in a successful response.
func (t *trial) send(a attempt, fault string) (status int, got payment) {
	req := harness.Request{
		Target: a.Path, Key: "key-" + a.Ref, Body: fmt.Sprintf(`{"ref":%q,"amount":%d}`, a.Ref, a.Amount),
		Header: []string{"X-User: " + a.User, "X-Fault: " + fault, fmt.Sprint("X-Deduplicate: ", t.report.Level == "exactly once")},
	}
	for name, value := range a.values {
		switch {
		case value == "", name == "token claim sub":
		case name == "query user":
			// otherwise the URL would tell the users apart
			if strings.Contains(t.report.Terms, name) {
				req.Target += "?user=" + value
			}
		case name == "cookie s":
			req.Header = append(req.Header, "Cookie: s="+value)
		default:
			req.Header = append(req.Header, name+": "+value)
		}
	}
	// Send would search the log for thousands of keys
	res, err := harness.RoundTrip(t.proxy.Addr, req)
	if err != nil {
		t.Fatal(err)
	}
	if res.Status == http.StatusCreated {
		_ = json.Unmarshal(res.Body, &got)
	}
	return res.Status, got
}

func (t *trial) effects(p payment) int {
	t.bank.mu.Lock()
	defer t.bank.mu.Unlock()
	return t.bank.effects[p]
}

// require fails unless the report has stated the harm.
func (t *trial) require(harm string, stated bool) {
	t.Helper()
	if t.harms[harm]++; !stated {
		t.Errorf("the report does not state this: %s\n%+v", harm, t.report)
	}
}

// statesChange reports whether a clause says "has a different X" for a value that differs between a
// and b.
func statesChange(clauses []string, a, b attempt) bool {
	for _, name := range a.differences(b) {
		if states(clauses, "retry has a different", name) {
			return true
		}
	}
	return false
}

// retry sends a first attempt that meets the fault, and two retries in the given session.
func (t *trial) retry(fault string, session int) {
	p := t.newPayment()
	first, retry := t.attempt(p, 1), t.attempt(p, session)
	t.send(first, fault)
	t.send(retry, "")
	t.send(retry, "")
	twice, never := t.report.Twice, t.report.Never
	switch n := t.effects(p); {
	case n > 1 && fault == "":
		t.require("twice after a refresh", statesChange(twice, first, retry))
	case n > 1:
		t.require("twice after a lost response", statesChange(twice, first, retry) || states(twice, "outcome is unknown") || states(twice, "acts but answers", "5xx"))
	case n == 0 && t.report.Level == "exactly once":
		t.require("never resent", statesChange(never, first, retry))
	case n == 0 && fault == "503":
		t.require("unresolved after 503", states(never, "outcome is unknown", "unresolved"))
	case n == 0:
		t.require("lost after "+fault, states(never, "gets an error", fault))
	}
}

// otherUser sends another user's identical request after the first user's has met the fault. Both
// lack the named credentials.
func (t *trial) otherUser(fault string, lacking ...string) {
	p := t.newPayment()
	first := t.attempt(p, 1).without(lacking...)
	if status, _ := t.send(first, fault); status == http.StatusBadRequest {
		return // the route requires one of the credentials
	}
	p.User = "bob"
	second := t.attempt(p, 1).without(lacking...)
	_, got := t.send(second, "")
	same := t.report.Replays[0]
	excluded := false
	for _, name := range first.differences(second) {
		excluded = excluded || regexp.MustCompile(` `+name+`(,| and|$)`).MatchString(same)
	}
	if got.User == "ann" {
		t.require("leaked to another user", !excluded)
	}
	if got.User == "ann" && strings.Contains(t.report.Terms, "X-Shop") {
		t.require("leaked within a tenant", states(t.report.Replays, "same X-Shop", "not told apart"))
	}
	if t.effects(p) == 0 {
		t.require("lost to another user", states(t.report.Never, "another client") || states(t.report.Never, "repeats a recent request"))
	}
	if fault == "" || got.User != "bob" || t.report.Level != "at most once" {
		return
	}
	// The second user's next payment has the same reference, but its request is lost.
	p = t.newPayment()
	t.send(t.attempt(p, 1).without(lacking...), "")
	p.User = "bob"
	second = t.attempt(p, 1).without(lacking...)
	t.send(second, "504")
	if _, got := t.send(second, ""); got.User == "ann" && strings.Contains(same, "query user") {
		t.require("leaked by a lookup", states(t.report.Replays, "lookup does not carry the query user"))
	}
}

// impostor sends another user's request with all of that user's values, except for a token.
func (t *trial) impostor() {
	p := t.newPayment()
	victim := t.attempt(p, 1).without("Authorization")
	if status, _ := t.send(victim, ""); status != http.StatusCreated {
		return // the route requires a token
	}
	forged := victim
	forged.User = "bob"
	_, got := t.send(forged, "")
	for name := range victim.values {
		if got.User == "ann" && strings.Contains(t.report.Terms, name) && name != "Authorization" {
			t.require("leaked to an impostor", states(t.report.Replays, "does not verify", name))
		}
	}
}

// otherOperation reuses a key for a payment that differs in the named part.
func (t *trial) otherOperation(part string, change func(*payment)) {
	p := t.newPayment()
	t.send(t.attempt(p, 1), "")
	change(&p)
	if status, _ := t.send(t.attempt(p, 1), ""); status == http.StatusCreated && t.effects(p) == 0 {
		t.require("success for another "+part, states(t.report.Never, "shares its key", part))
	}
}

func (t *trial) declined() {
	a := t.attempt(t.newPayment(), 1)
	t.send(a, "declined")
	if _, got := t.send(a, ""); got.State == "declined" {
		t.require("success for a decline", states(t.report.Never, "declined", "201"))
	}
}

// The report of each route must state every way in which these scenarios duplicate, lose, or leak
// an operation.
func TestReportStatesEveryHarm(t *testing.T) {
	iss := newIssuer(t)
	routes := validRoutes(t, combinations(*reportStride, iss.URL))
	b := &bank{}
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: harness.NewUpstream(t, b.handle).URL, Upstream: "health_path: none", Routes: strings.Join(routes, "\n"),
	})
	_, reports := validateStrictly(t, p)
	// The setup runs alone. With the race detector, loading hundreds of routes takes so much CPU
	// time that it can exceed harness.Timeout beside the other tests.
	t.Parallel()
	tokens := map[string]string{"ann1": iss.token(t, "ann"), "ann2": iss.token(t, "ann"), "bob1": iss.token(t, "bob")}
	harms := map[string]int{}
	for i, route := range routes {
		b.mu.Lock()
		b.effects, b.items, b.results = map[payment]int{}, nil, map[string]payment{}
		b.mu.Unlock()
		t.Run(reports[i].Name, func(t *testing.T) {
			t.Log(route)
			r := &trial{t, p, b, reports[i], tokens, harms}
			r.retry("", 2) // also gives a resending route its evidence
			for _, fault := range []string{"lost", "401", "429", "500", "503"} {
				r.retry(fault, 1)
				r.retry(fault, 2)
			}
			r.otherUser("")
			r.otherUser("", "Authorization")
			r.otherUser("lost", "Authorization", "X-Account")
			r.impostor()
			r.otherOperation("body", func(p *payment) { p.Amount++ })
			r.otherOperation("path", func(p *payment) { p.Path += "/refund" })
			r.declined()
		})
	}
	t.Logf("%d routes: %v", len(routes), harms)
	if len(harms) != 15 {
		t.Errorf("only these kinds of harm have occurred, so the others are untested: %v", harms)
	}
}
