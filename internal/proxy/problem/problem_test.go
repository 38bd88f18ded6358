package problem

import (
	"encoding/json"
	"errors"
	"maps"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"idemproxy/internal/dedup/rejection"
)

// Every reason must have a response. Add new reasons to templates and statuses.
func TestEveryReason(t *testing.T) {
	table, seen := templates, map[string]bool{}
	if want := slices.Sorted(slices.Values(rejection.Reasons())); !slices.Equal(slices.Sorted(maps.Keys(table)), want) || !slices.Equal(slices.Sorted(maps.Keys(statuses())), want) {
		t.Errorf("got templates for %v, want templates and statuses for %v", slices.Sorted(maps.Keys(table)), want)
	}
	for reason, tmpl := range table {
		w := httptest.NewRecorder()
		NewWriter(nil).Write(w, httptest.NewRequest("POST", "/", nil), &rejection.Rejection{Reason: reason, Detail: "Some detail.", Err: errors.New("SEKRIT")})
		var body map[string]any
		if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil {
			t.Fatal(err)
		}
		want := map[string]any{
			"type": "urn:idemproxy:problem:" + string(reason), "title": tmpl.title, "status": float64(statuses()[reason]),
			"detail": "Some detail.", "code": string(reason), "error": tmpl.summary,
			"message": "Some detail.", "error_description": "Some detail.",
		}
		if w.Code != statuses()[reason] || !maps.Equal(body, want) {
			t.Errorf("got %d %v, want %v", w.Code, body, want)
		}
		if tmpl.title == "" || tmpl.summary == "" || seen[tmpl.title] || seen[tmpl.summary] {
			t.Errorf("%s: got title %q and summary %q, want both nonempty and unique", reason, tmpl.title, tmpl.summary)
		}
		seen[tmpl.title], seen[tmpl.summary] = true, true
		if _, advice, _ := strings.Cut(tmpl.page.text, ". "); advice == "" || strings.ContainsAny(tmpl.page.text, "<>&") {
			t.Errorf("%s: got page %q, want a heading and advice without HTML metacharacters", reason, tmpl.page.text)
		}
		if reason.IsConflict() != (w.Code == 409 || w.Code == 422) {
			t.Errorf("%s: IsConflict is %v, but the status is %d", reason, reason.IsConflict(), w.Code)
		}
	}
}

func TestRetryAfter(t *testing.T) {
	for after, want := range map[time.Duration][]string{
		0: {"", ""}, time.Nanosecond: {"1", "1"}, 1500 * time.Microsecond: {"1", "2"}, 1999 * time.Millisecond: {"1", "1999"},
		5*time.Second - time.Microsecond: {"5", "5000"}, 90 * time.Second: {"90", "90000"},
	} {
		w := httptest.NewRecorder()
		NewWriter(nil).Write(w, httptest.NewRequest("POST", "/", nil), &rejection.Rejection{Reason: rejection.InProgress, RetryAfter: after})
		if got := []string{w.Header().Get("Retry-After"), w.Header().Get("Retry-After-Ms")}; !slices.Equal(got, want) {
			t.Errorf("RetryAfter %v: got headers %q, want %q", after, got, want)
		}
	}
}

// statuses returns the documented HTTP status for each reason.
func statuses() map[rejection.Reason]int {
	return map[rejection.Reason]int{
		"missing_key": 400, "invalid_key": 400, "bad_request": 400, "missing_identity": 400, "invalid_identity": 400,
		"invalid_token": 401, "identity_unavailable": 503, "method_not_allowed": 405,
		"request_too_large": 413, "request_timeout": 408,
		"nested_proxy": 421, "in_progress": 409, "outcome_unknown": 409, "key_reuse": 422, "replay_scope": 409, "response_not_stored": 409,
		"too_many_keys": 429, "record_unreadable": 503, "replay_auth_unavailable": 503, "overloaded": 503, "store_unavailable": 503,
		"upstream_unreachable": 502, "upstream_timeout": 504, "upstream_failed": 502,
	}
}
