package problem

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"idemproxy/internal/dedup/rejection"
)

func TestCheckPage(t *testing.T) {
	for text, want := range map[string]string{
		"<p>\n{{.Title":                              "page.html:2: unclosed action",
		"<p>\n{{.RequestID}}":                        "page.html:2:2: executing",
		`{{if eq .Code "key_reuse"}}{{.X}}{{end}}.`:  "for the error key_reuse",
		`{{if gt .RetryAfter 0}}{{.X}}{{end}}.`:      "can't evaluate field X",
		`{{slice .KeyHash 0 8}}`:                     "out of range", // the hash can be empty
		`{{if eq .Status "409"}}{{end}}.`:            "incompatible types",
		`<a href="{{.Code}}`:                         "ends in a non-text context",
		`{{if eq .Situation "pending"}}Wait.{{end}}`: "renders an empty page",
		"":                                 "page.html",
		"gro\xdf":                          "not valid UTF-8",
		strings.Repeat("x", maxPageSize+1): "at most 64 KiB",
		`{{range 7000}}0123456789{{end}}`:  "renders more than 64 KiB",
	} {
		file := filepath.Join(t.TempDir(), "page.html")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := CheckPage(file); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.50q: got %v, want an error that contains %q", text, err, want)
		}
	}
	for _, file := range []string{t.TempDir(), filepath.Join(t.TempDir(), "missing.html")} {
		if err := CheckPage(file); err == nil || !strings.Contains(err.Error(), file) {
			t.Errorf("got %v, want an error that names %s", err, file)
		}
	}
}

// TestSituations checks that no page invites a new submission of a request that may have been
// executed.
func TestSituations(t *testing.T) {
	want := map[rejection.Reason]string{
		rejection.InProgress: "pending", rejection.KeyReuse: "submitted", rejection.ReplayScope: "submitted",
		rejection.ResponseNotStored: "submitted", rejection.OutcomeUnknown: "unknown", rejection.UpstreamFailed: "unknown",
		rejection.UpstreamTimeout: "unknown", rejection.NestedProxy: "unknown",
	}
	for reason, tmpl := range templates {
		got := newPageData(tmpl, "POST", &rejection.Rejection{Reason: reason}).Situation
		if want[reason] != got && (want[reason] != "" || got == "unknown") {
			t.Errorf("%s: got situation %q, want %q", reason, got, want[reason])
		}
	}
}

// TestPageDataIsDocumented checks that the example's comment and its template cover the whole data
// model.
func TestPageDataIsDocumented(t *testing.T) {
	const file = "../../../configs/error-page.de.html"
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	comment, _, _ := strings.Cut(string(text), "*/")
	example, err := loadPage(file)
	if err != nil {
		t.Fatal(err)
	}
	for field := range reflect.TypeFor[pageData]().Fields() {
		if !strings.Contains(comment, "\n  ."+field.Name+" ") {
			t.Errorf("the comment lacks the field %s", field.Name)
		}
	}
	situations := map[string]string{} // by page
	for _, data := range samplePages() {
		if !strings.Contains(comment, "\n  "+data.Situation+" ") {
			t.Fatalf("the comment lacks the situation %s", data.Situation)
		}
		page, _ := execute(example, pageData{Situation: data.Situation})
		if other, ok := situations[string(page)]; ok && other != data.Situation {
			t.Fatalf("the example has the same text for %s and %s", other, data.Situation)
		}
		situations[string(page)] = data.Situation
	}
}

// A visitor's own check can miss a request that is still running, so a page that mentions another
// submission must send the visitor to the operator first.
func TestPagesDoNotInviteDuplicates(t *testing.T) {
	for _, reason := range []rejection.Reason{
		rejection.OutcomeUnknown, rejection.UpstreamFailed, rejection.UpstreamTimeout, rejection.ReplayScope, rejection.KeyReuse,
	} {
		if text := templates[reason].page.text; !strings.Contains(text, "contact us") || strings.Contains(text, "check your") {
			t.Errorf("%s: got %q, want the advice to contact the operator, without an alternative", reason, text)
		}
	}
}
