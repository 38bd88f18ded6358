package policy_test

import (
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/dedup/selector"
	"idemproxy/internal/store/driver"
)

// derivingRule returns a rule that derives keys from the given sources.
func derivingRule(t testing.TB, sources ...policy.KeySource) *policy.Rule {
	t.Helper()
	return newRule(t, func(r *policy.Rule) {
		r.MissingHeader, r.KeyFrom, r.MaxKeyLength = policy.MissingDerive, sources, 8
		r.Fingerprint.Cookies = []string{"session"}
	})
}

// post returns a POST request with the given header lines.
func post(target, body string, lines ...string) selector.Request {
	return selector.Request{Method: "POST", Target: target, Header: headers(lines...), Body: []byte(body)}
}

var (
	byHeader = policy.KeySource{Header: "X-Event"}
	byJSON   = policy.KeySource{JSON: "/event/id"}
	byQuery  = policy.KeySource{Query: "id"}
	byForm   = policy.KeySource{Form: "id"}
	byBoth   = policy.KeySource{All: []policy.KeyPart{{JSON: "/event/id"}, {JSON: "/code"}}}
	byWindow = policy.KeySource{Fingerprint: 10 * time.Second}
)

func TestDerive(t *testing.T) {
	multi := func(fields ...field) selector.Request {
		contentType, body := form(t, "B", fields...)
		return post("/x", body, "Content-Type: "+contentType)
	}
	encoded := func(body string) selector.Request { return post("/x", body, "Content-Type: "+urlencoded) }
	for name, tc := range map[string]struct {
		source policy.KeySource
		req    selector.Request
		want   rejection.Reason // empty if a key is expected
	}{
		"header":                                 {byHeader, post("/x", "", "x-event: a b"), ""},
		"header with any bytes":                  {byHeader, post("/x", "", "x-event: \xff\"ä"), ""},
		"header at the limit":                    {byHeader, post("/x", "", "X-Event: 12345678"), ""},
		"header longer than max_key_length":      {byHeader, post("/x", "", "X-Event: 123456789"), ""},
		"header twice":                           {byHeader, post("/x", "", "X-Event: a", "X-Event: a"), "invalid_key"},
		"header empty":                           {byHeader, post("/x", "", "X-Event: "), "missing_key"},
		"header absent":                          {byHeader, post("/x?id=1", `{"event":{"id":1}}`), "missing_key"},
		"JSON string":                            {byJSON, post("/x", `{"event":{"id":"a b"}}`), ""},
		"JSON number":                            {byJSON, post("/x", `{"event":{"id":-1.5e3}}`), ""},
		"JSON string at the limit":               {byJSON, post("/x", `{"event":{"id":"\u00e9345678"}}`), ""},
		"JSON string longer than max_key_length": {byJSON, post("/x", `{"event":{"id":"\u00e93456789"}}`), ""},
		"JSON number longer than max_key_length": {byJSON, post("/x", `{"event":{"id":123456789}}`), ""},
		"JSON empty":                             {byJSON, post("/x", `{"event":{"id":""}}`), "missing_key"},
		"JSON null":                              {byJSON, post("/x", `{"event":{"id":null}}`), "missing_key"},
		"JSON boolean":                           {byJSON, post("/x", `{"event":{"id":true}}`), "missing_key"},
		"JSON object":                            {byJSON, post("/x", `{"event":{"id":{"a":1}}}`), "missing_key"},
		"JSON array":                             {byJSON, post("/x", `{"event":{"id":["a"]}}`), "missing_key"},
		"JSON twice":                             {byJSON, post("/x", `{"event":{"id":"a","id":"a"}}`), "invalid_key"},
		"JSON twice, once as an object":          {byJSON, post("/x", `{"event":{"id":"a","id":{}}}`), "invalid_key"},
		"JSON duplicate parent":                  {byJSON, post("/x", `{"event":{"id":"a"},"event":{}}`), "invalid_key"},
		"JSON twice elsewhere":                   {byJSON, post("/x", `{"x":1,"x":1,"event":{"id":"a","y":1,"y":2}}`), ""},
		"JSON lone surrogate elsewhere":          {byJSON, post("/x", `{"x":"\ud83d","event":{"id":"a"}}`), ""},
		"JSON lone surrogate":                    {byJSON, post("/x", `{"event":{"id":"\ud83d"}}`), "invalid_key"},
		"JSON in a large object":                 {byJSON, post("/x", `{"event":{"id":"a","x":[`+strings.Repeat("1,", 5000)+`1]}}`), ""},
		"JSON truncated":                         {byJSON, post("/x", `{"event":{"id":"a"}`), "missing_key"},
		"JSON scalar as parent":                  {byJSON, post("/x", `{"event":"id"}`), "missing_key"},
		"JSON in an array":                       {policy.KeySource{JSON: "/1/id"}, post("/x", `[{"id":1},{"id":2}]`), ""},
		"JSON beyond an array":                   {policy.KeySource{JSON: "/2/id"}, post("/x", `[{"id":1},{"id":2}]`), "missing_key"},
		"JSON after a byte order mark":           {byJSON, post("/x", "\ufeff"+`{"event":{"id":"a"}}`), ""},
		"all":                                    {byBoth, post("/x", `{"event":{"id":"a"},"code":1}`), ""},
		"all but one":                            {byBoth, post("/x", `{"event":{"id":"a"}}`), "missing_key"},
		"all, one twice":                         {byBoth, post("/x", `{"event":{"id":"a"},"code":1,"code":1}`), "invalid_key"},
		"all, longer than max_key_length":        {byBoth, post("/x", `{"event":{"id":"12345"},"code":1234}`), ""},
		"query":                                  {byQuery, post("/x?a=1&i%64=a%20b", ""), ""},
		"query twice":                            {byQuery, post("/x?id=1&id=1", ""), "invalid_key"},
		"query twice, once escaped":              {byQuery, post("/x?id=1&%69d=1", ""), "invalid_key"},
		"query twice, once empty":                {byQuery, post("/x?id=1&id=", ""), "invalid_key"},
		"query empty":                            {byQuery, post("/x?id=", ""), "missing_key"},
		"query without a value":                  {byQuery, post("/x?id", ""), "missing_key"},
		"query absent":                           {byQuery, post("/x", "id=1", "Content-Type: "+urlencoded), "missing_key"},
		"query unreadable":                       {byQuery, post("/x?id=%zz", ""), "invalid_key"},
		"query with a semicolon":                 {byQuery, post("/x?id=1;a=2", ""), "invalid_key"},
		"query unreadable elsewhere":             {byQuery, post("/x?a=%zz&id=1", ""), ""},
		"query longer than max_key_length":       {byQuery, post("/x?id=123456789", ""), ""},
		"form":                                   {byForm, encoded("a=1&id=a%20b"), ""},
		"form twice":                             {byForm, encoded("id=1&id=2"), "invalid_key"},
		"form empty":                             {byForm, encoded("id=&a=1"), "missing_key"},
		"form of another type":                   {byForm, post("/x", "id=1", "Content-Type: text/plain"), "missing_key"},
		"form without a type":                    {byForm, post("/x?id=1", "id=1"), "missing_key"},
		"form of two types":                      {byForm, post("/x", "id=1", "Content-Type: "+urlencoded, "Content-Type: text/plain"), "missing_key"},
		"multipart":                              {byForm, multi(field{"a", "", "", "1"}, field{"id", "", "", "\r\n"}), ""},
		"multipart twice":                        {byForm, multi(field{"id", "", "", "1"}, field{"id", "", "", "1"}), "invalid_key"},
		"multipart file":                         {byForm, multi(field{"id", "f", "", "1"}), "missing_key"},
		"multipart file and field":               {byForm, multi(field{"id", "f", "", "1"}, field{"id", "", "", "1"}), ""},
		"multipart longer than max_key_length":   {byForm, multi(field{"id", "", "", "123456789"}), ""},
		"multipart truncated":                    {byForm, post("/x", "--B\r\n", "Content-Type: multipart/form-data; boundary=B"), "missing_key"},
		"fingerprint":                            {byWindow, post("/x", "", "Cookie: session=a"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			op, rej := derivingRule(t, tc.source).Operation(policy.Scope{}, "", tc.req)
			wantRejection(t, rej, tc.want, "")
			if (op.ID == "") != (tc.want != "") {
				t.Errorf("got ID %q, want an ID only without a rejection", op.ID)
			}
			if rej != nil && strings.Contains(rej.Error(), "123456789") {
				t.Errorf("the rejection echoes the key: %v", rej)
			}
		})
	}
}

// Keys from different sources, and different values from one source, must have different IDs.
func TestDerivedKeysAreDistinct(t *testing.T) {
	scope := policy.Scope{}
	seen := map[driver.ID]string{scope.ID("1"): "sent", scope.ID("id"): "sent", scope.ID("header"): "sent"}
	for name, tc := range map[string]struct {
		source policy.KeySource
		req    selector.Request
	}{
		"header":                 {byHeader, post("/x", "", "X-Event: 1")},
		"another header":         {policy.KeySource{Header: "X-Event2"}, post("/x", "", "X-Event2: 1")},
		"header in quotes":       {byHeader, post("/x", "", `X-Event: "1"`)},
		"JSON string":            {byJSON, post("/x", `{"event":{"id":"1"}}`)},
		"JSON number":            {byJSON, post("/x", `{"event":{"id":1}}`)},
		"another JSON number":    {byJSON, post("/x", `{"event":{"id":1.0}}`)},
		"another pointer":        {policy.KeySource{JSON: "/id"}, post("/x", `{"id":1}`)},
		"replacement character":  {byJSON, post("/x", `{"event":{"id":"\ufffd"}}`)},
		"all":                    {byBoth, post("/x", `{"event":{"id":"1"},"code":"23"}`)},
		"all, split differently": {byBoth, post("/x", `{"event":{"id":"12"},"code":"3"}`)},
		"query":                  {byQuery, post("/x?id=1", "")},
		"form":                   {byForm, post("/x", "id=1", "Content-Type: "+urlencoded)},
		"fingerprint":            {byWindow, post("/x", "1", "Cookie: session=a")},
		"another fingerprint":    {byWindow, post("/x", "2", "Cookie: session=a")},
	} {
		op, rej := derivingRule(t, tc.source).Operation(scope, "", tc.req)
		if rej != nil {
			t.Errorf("%s: %v", name, rej)
		}
		if first, ok := seen[op.ID]; ok {
			t.Errorf("%s and %s have the same ID", first, name)
		}
		seen[op.ID] = name
		if again, _ := derivingRule(t, tc.source).Operation(policy.Scope{Version: "2"}, "", tc.req); again.ID == op.ID {
			t.Errorf("%s: ID does not depend on the scope", name)
		}
	}
}

// Different encodings of the same value must yield the same ID.
func TestDerivedKeysAreNormalized(t *testing.T) {
	contentType, body := form(t, "B", field{"x", "", "", "y"}, field{"id", "", "", "a b"})
	for name, tc := range map[string]struct {
		source policy.KeySource
		a, b   selector.Request
	}{
		"header":           {byHeader, post("/x", "a", "X-Event: 1"), post("/y", "b", "x-event: 1")},
		"JSON":             {byJSON, post("/x", `{"event":{"id":"a b"}}`), post("/x", ` {"x":1, "\u0065vent":{"id":"\u0061 b"}}`)},
		"query":            {byQuery, post("/x?id=a+b", ""), post("/x?x&%69d=a%20b", "")},
		"form, both types": {byForm, post("/x", "id=a+b", "Content-Type: "+urlencoded), post("/x", body, "Content-Type: "+contentType)},
	} {
		r := derivingRule(t, tc.source)
		a, rejectionA := r.Operation(policy.Scope{}, "", tc.a)
		b, rejectionB := r.Operation(policy.Scope{}, "", tc.b)
		if rejectionA != nil || rejectionB != nil || a.ID != b.ID {
			t.Errorf("%s: got %v (%v) and %v (%v), want equal IDs", name, a.ID, rejectionA, b.ID, rejectionB)
		}
	}
}

func TestDeriveTriesSourcesInOrder(t *testing.T) {
	all := derivingRule(t, byHeader, byJSON, byQuery, byForm)
	first := func(source policy.KeySource, req selector.Request) {
		t.Helper()
		want, _ := derivingRule(t, source).Operation(policy.Scope{}, "", req)
		if got, rej := all.Operation(policy.Scope{}, "", req); rej != nil || got.ID != want.ID || got.TTL != all.TTL {
			t.Errorf("got %v %v, want %v", got, rej, want.ID)
		}
	}
	json := `{"event":{"id":"2"}}`
	first(byHeader, post("/x?id=3", json, "X-Event: 1"))
	first(byJSON, post("/x?id=3", json, "X-Event: "))
	first(byQuery, post("/x?id=3", "id=4", "Content-Type: "+urlencoded))
	first(byForm, post("/x?id=", "id=4", "Content-Type: "+urlencoded))

	_, rej := all.Operation(policy.Scope{}, "", post("/x?id=3", json, "X-Event: 1", "X-Event: 2"))
	wantRejection(t, rej, rejection.InvalidKey, "the header X-Event")
	_, rej = all.Operation(policy.Scope{}, "", post("/x", ""))
	wantRejection(t, rej, rejection.MissingKey, `Idempotency-Key or the header X-Event or the JSON body field /event/id or the query parameter "id" or the form field "id"`)

	sent, _ := all.Operation(policy.Scope{}, "1", post("/x", "", "X-Event: 2"))
	if want := (policy.Scope{}).ID("1"); sent.ID != want {
		t.Errorf("client-supplied key: got ID %v, want %v", sent.ID, want)
	}
	last, rej := derivingRule(t, byHeader, byWindow).Operation(policy.Scope{}, "", post("/x", "", "Cookie: session=a"))
	if rej != nil || last.TTL != 10*time.Second {
		t.Errorf("got %v, %v; want a TTL of 10s", last, rej)
	}
}

// A request with malformed JSON is rejected instead of passed through, because its body may contain
// a key.
func TestPassRejectsMalformedJSON(t *testing.T) {
	r := derivingRule(t, byJSON, policy.KeySource{Pass: true})
	for contentType, passes := range map[string]bool{"application/json": false, "application/cloudevents+json": false, "application/x-ndjson": true, "text/plain": true} {
		op, rej := r.Operation(policy.Scope{}, "", post("/x", "{}\n{}", "Content-Type: "+contentType))
		if op.ID != "" || (rej == nil) != passes {
			t.Errorf("%s: got ID %q, rejection %v; want no ID and pass-through = %v", contentType, op.ID, rej, passes)
		}
	}
}

// A fingerprint is not used as a key for unidentified clients, because two different clients may
// send identical requests.
func TestFingerprintKeyRequiresIdentifiedClient(t *testing.T) {
	r := derivingRule(t, byHeader, byWindow)
	r.Fingerprint.Headers = []string{"X-User"}
	name := "alice"
	for _, tc := range []struct {
		scope   policy.Scope
		lines   []string
		guarded bool
	}{
		{policy.Scope{}, nil, false},
		{policy.Scope{Tenant: &name, Principals: []*string{nil}}, nil, false},
		{policy.Scope{Principals: []*string{nil, &name}}, nil, true},
		{policy.Scope{}, []string{"X-User: "}, false},
		{policy.Scope{}, []string{"X-User: a"}, true},
		{policy.Scope{}, []string{"Cookie: consent=yes; session=; Session=a; session2=b"}, false},
		{policy.Scope{}, []string{"Cookie: consent=yes", "Cookie: a=b;session=c"}, true},
		{policy.Scope{}, []string{"X-Event: 1"}, true},
	} {
		op, rej := r.Operation(tc.scope, "", post("/x", "", tc.lines...))
		if rej != nil || (op.ID != "") != tc.guarded {
			t.Errorf("%q: got ID %q, rejection %v; want guarded = %v", tc.lines, op.ID, rej, tc.guarded)
		}
	}
}

// If derived IDs changed, retries would be executed again after an upgrade. The expected value
// comes from an independent implementation.
func TestDerivedIDIsGolden(t *testing.T) {
	op, rej := derivingRule(t, policy.KeySource{Header: "X-GitHub-Delivery"}).Operation(policy.Scope{}, "", post("/x", "", "X-GitHub-Delivery: 72d3162e"))
	if want := driver.ID("d1HGGuxXvvgv0SXXy6OYpdMkEMlwSOUbSZd437p5oBc"); rej != nil || op.ID != want {
		t.Errorf("got ID %v, rejection %v; want %v", op.ID, rej, want)
	}
}

func TestFormWithMalformedContentType(t *testing.T) {
	rule := newRule(t, func(r *policy.Rule) {
		r.MissingHeader, r.KeyFrom = policy.MissingDerive, []policy.KeySource{byForm}
		r.Identity.From = []selector.Selector{{Form: "user"}}
		r.Reference = selector.Selector{Form: "id"}
	})
	request := func(contentType string) selector.Request {
		return post("/payments", "user=ann&id=7", "Content-Type: "+contentType)
	}
	want, rej := rule.Operation(policy.Scope{}, "", request(urlencoded))
	wantRejection(t, rej, "", "")

	for _, suffix := range []string{"; text/html; charset=UTF-8", "; a=1; a=2", ", text/html", " charset=UTF-8"} {
		req := request(urlencoded + suffix)
		got, rej := rule.Operation(policy.Scope{}, "", req)
		if rej != nil || got.ID != want.ID || got.Fingerprint != want.Fingerprint {
			t.Errorf("%q: got ID %q and rejection %v, want the ID and fingerprint of a plain form", suffix, got.ID, rej)
		}
		if got := rule.Describe(req).Reference; got != "7" {
			t.Errorf("%q: got reference %q, want 7", suffix, got)
		}
	}
	for _, other := range []string{urlencoded + "x; text/html", "text/html; " + urlencoded} {
		if op, _ := rule.Operation(policy.Scope{}, "", request(other)); op.ID != "" {
			t.Errorf("%q was read as a form", other)
		}
	}
}
