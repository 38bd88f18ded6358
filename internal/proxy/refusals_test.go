package proxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/store/driver"
)

// statuses are those that the contract promises.
func statuses() map[policy.Reason]int {
	return map[policy.Reason]int{
		"missing_key": 400, "invalid_key": 400, "bad_request": 400, "missing_identity": 400, "invalid_identity": 400,
		"invalid_token": 401, "identity_unavailable": 503,
		"request_too_large": 413, "request_timeout": 408,
		"nested_proxy": 421, "in_progress": 409, "outcome_unknown": 409, "key_reuse": 422, "replay_scope": 409, "response_not_stored": 409,
		"too_many_keys": 429, "record_unreadable": 503, "replay_auth_unavailable": 503, "overloaded": 503, "store_unavailable": 503,
		"upstream_unreachable": 502, "upstream_timeout": 504, "upstream_failed": 502,
	}
}

// TestEveryReason has a response and a counter. A new reason needs a row in newRefusals, one in
// statuses, and one in metrics.Reasons.
func TestEveryReason(t *testing.T) {
	table, seen := newRefusals(), map[string]bool{}
	if want := slices.Sorted(slices.Values(policy.Reasons())); !slices.Equal(slices.Sorted(maps.Keys(table)), want) || !slices.Equal(slices.Sorted(maps.Keys(statuses())), want) {
		t.Errorf("refusals of %v, want those of %v", slices.Sorted(maps.Keys(table)), want)
	}
	conflicts, rejects := metrics.Reasons()
	for reason, is := range table {
		w := httptest.NewRecorder()
		refusalsOf(nil).write(w, httptest.NewRequest("POST", "/", nil), &policy.Rejection{Reason: reason, Detail: "It is so.", Err: errors.New("SEKRIT")})
		var body map[string]any
		if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil {
			t.Fatal(err)
		}
		want := map[string]any{
			"type": "urn:idemproxy:problem:" + string(reason), "title": is.title, "status": float64(statuses()[reason]),
			"detail": "It is so.", "code": string(reason), "error": is.line,
		}
		if w.Code != statuses()[reason] || !maps.Equal(body, want) {
			t.Errorf("%d %v, want %v", w.Code, body, want)
		}
		if is.title == "" || is.line == "" || seen[is.title] || seen[is.line] {
			t.Errorf("%s: title %q, line %q", reason, is.title, is.line)
		}
		seen[is.title], seen[is.line] = true, true
		if _, advice, _ := strings.Cut(is.page, ". "); advice == "" || strings.ContainsAny(is.page, "<>&") {
			t.Errorf("%s: people read %q", reason, is.page)
		}
		// What the upstream did is counted as a failure.
		isConflict, isReject := slices.Contains(conflicts, string(reason)), slices.Contains(rejects, string(reason))
		if isConflict != (w.Code == 409 || w.Code == 422) || (isConflict || isReject) == strings.HasPrefix(string(reason), "upstream_") {
			t.Errorf("%s: to metrics it is a conflict: %v, a reject: %v", reason, isConflict, isReject)
		}
	}
}

func TestRetryAfter(t *testing.T) {
	for after, want := range map[time.Duration][]string{
		0: {"", ""}, time.Nanosecond: {"1", "1"}, 1500 * time.Microsecond: {"1", "2"}, 1999 * time.Millisecond: {"1", "1999"},
		5*time.Second - time.Microsecond: {"5", "5000"}, 90 * time.Second: {"90", "90000"},
	} {
		w := httptest.NewRecorder()
		refusalsOf(nil).write(w, httptest.NewRequest("POST", "/", nil), &policy.Rejection{Reason: policy.ReasonInProgress, RetryAfter: after})
		if got := []string{w.Header().Get("Retry-After"), w.Header().Get("Retry-After-Ms")}; !slices.Equal(got, want) {
			t.Errorf("%v: %q, want %q", after, got, want)
		}
	}
}

// marked is a request that has SEKRIT wherever a client can put something.
func marked(path, body string, header ...string) string {
	return "POST /" + path + "/SEKRIT?SEKRIT=SEKRIT HTTP/1.1\r\nHost: SEKRIT.example.com\r\nX-Sekrit: SEKRIT\r\nUser-Agent: SEKRIT\r\nX-Forwarded-For: SEKRIT\r\n" +
		strings.Join(header, "\r\n") + "\r\nContent-Length: " + strconv.Itoa(len(body)) + "\r\n\r\n" + body
}

const markedKey = "Idempotency-Key: SEKRIT"

// refusing are rules that have every reason to refuse, each in a scope of its own.
func refusing(t *testing.T) []policy.Rule {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("s", 32)), 0o600); err != nil {
		t.Fatal(err)
	}
	rules := []policy.Rule{
		ruleFor("/{rest...}", func(r *policy.Rule) { r.MaxRequestBody = 16 }),
		ruleFor("/identity/{rest...}", func(r *policy.Rule) { r.IdentityHeader = "X-Account" }),
		ruleFor("/large/{rest...}", func(r *policy.Rule) { r.MaxResponseBody = 1 }),
		ruleFor("/quota/{rest...}", func(r *policy.Rule) { r.MaxLiveKeysPerScope = 1 }),
		ruleFor("/token/{rest...}", func(r *policy.Rule) { r.Identity.JWT.Claim, r.Identity.JWT.SecretFile = "sub", secret }),
		ruleFor("/far-token/{rest...}", func(r *policy.Rule) { r.Identity.JWT.Claim, r.Identity.JWT.JWKSURL = "sub", "http://127.0.0.1:1/" }),
		ruleFor("/asks/{rest...}", func(r *policy.Rule) { r.ReplayAuth.URL = "http://127.0.0.1:1/" }),
	}
	for i := range rules {
		rules[i].ScopeByRoute = true
	}
	return rules
}

// TestNothingOfTheClientIsTold makes every refusal happen to a client that sent a marker
// everywhere, and looks for it in responses and logs.
func TestNothingOfTheClientIsTold(t *testing.T) {
	arrived, proceed := make(chan string, 2), make(chan struct{})
	url := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasPrefix(r.URL.Path, "/slow"):
			arrived <- r.Header.Get(claimHeader)
			<-proceed
		case strings.HasPrefix(r.URL.Path, "/fails"):
			panic(http.ErrAbortHandler)
		}
		_, _ = io.WriteString(w, "ok")
	})
	var down atomic.Bool
	o := options(url, refusing(t)...)
	o.Server.BodyTimeout = 300 * time.Millisecond
	o.Store = &faultyStore{o.Store, func(_ driver.ID, _ driver.Entry, swap func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
		if down.Load() {
			return driver.Entry{}, false, fmt.Errorf("down: %w", driver.ErrNotApplied)
		}
		return swap()
	}}
	f := newFront(t, o)
	hasty := options(url, ruleFor("/"))
	hasty.Upstream.ResponseTimeout = 300 * time.Millisecond
	full := options(url, ruleFor("/"))
	full.Limits.MaxBufferedBytes = 1

	seen := map[policy.Reason]bool{}
	refused := func(f *front, reason policy.Reason, request string) {
		t.Helper()
		res, body := f.send(request)
		seen[reason] = true
		if res.StatusCode != statuses()[reason] || !strings.Contains(body, `"code":"`+string(reason)+`"`) {
			t.Errorf("status %d, body %s; want %s", res.StatusCode, body, reason)
		}
		if text := strings.ToUpper(fmt.Sprint(res.Header, body)); strings.Contains(text, "SEKRIT") {
			t.Errorf("%s: the client's bytes are in %s", reason, text)
		}
		if has := res.Header.Get("Retry-After") != ""; has != (reason == "in_progress" || reason == "too_many_keys" || res.StatusCode == 503) {
			t.Errorf("%s: Retry-After %q", reason, res.Header["Retry-After"])
		}
	}
	served := func(request string) {
		t.Helper()
		if res, body := f.send(request); res.StatusCode != 200 {
			t.Errorf("status %d, body %s", res.StatusCode, body)
		}
	}

	refused(f, "missing_key", marked("x", "SEKRIT"))
	refused(f, "invalid_key", marked("x", "SEKRIT", markedKey+" x"))
	refused(f, "bad_request", marked("x", "SEKRIT", markedKey, "Idempotency_Key: SEKRIT"))
	refused(f, "bad_request", marked("x", "", markedKey, "Transfer-Encoding: chunked")+"0\r\nSEKRIT\r\n\r\n")
	refused(f, "bad_request", marked("x", "", markedKey, "Transfer-Encoding: chunked")+"0\r\nIdempotency_Key: SEKRIT\r\n\r\n")
	refused(f, "missing_identity", marked("identity", "SEKRIT", markedKey))
	refused(f, "invalid_identity", marked("identity", "SEKRIT", markedKey, "X-Account: SEKRIT x"))
	refused(f, "invalid_token", marked("token", "SEKRIT", markedKey, "Authorization: Bearer SEKRIT.SEKRIT.SEKRIT"))
	refused(f, "identity_unavailable", marked("far-token", "SEKRIT", markedKey, "Authorization: Bearer SEKRIT.SEKRIT.SEKRIT"))
	served(marked("asks", "SEKRIT", markedKey))
	refused(f, "replay_auth_unavailable", marked("asks", "SEKRIT", markedKey))
	refused(f, "request_too_large", marked("x", "SEKRIT-SEKRIT-SEKRIT", markedKey))
	refused(f, "request_timeout", strings.TrimSuffix(marked("x", "SEKRIT+", markedKey), "+"))
	served(marked("reuse", "SEKRIT", markedKey, "Authorization: SEKRIT"))
	refused(f, "key_reuse", marked("reuse", "SEKRIT2", markedKey, "Authorization: SEKRIT"))
	refused(f, "replay_scope", marked("reuse", "SEKRIT", markedKey, "Authorization: SEKRIT2"))
	served(marked("large", "SEKRIT", markedKey))
	refused(f, "response_not_stored", marked("large", "SEKRIT", markedKey))
	refused(f, "upstream_failed", marked("fails", "SEKRIT", markedKey+"-failed"))
	refused(f, "outcome_unknown", marked("fails", "SEKRIT", markedKey+"-failed"))
	served(marked("quota", "SEKRIT", markedKey))
	refused(f, "too_many_keys", marked("quota", "SEKRIT", markedKey+"-2"))
	refused(newFront(t, full), "overloaded", marked("x", "SEKRIT", markedKey))
	refused(newFront(t, options("http://127.0.0.1:1", ruleFor("/"))), "upstream_unreachable", marked("x", "SEKRIT", markedKey))

	running := f.dial(marked("slow", "SEKRIT", markedKey+"-slow"))
	defer running.Close()
	claim := claimHeader + ": " + <-arrived
	refused(f, "nested_proxy", marked("slow", "SEKRIT", markedKey+"-slow", claim))
	refused(f, "in_progress", marked("slow", "SEKRIT2", markedKey+"-slow", claim))
	refused(f, "in_progress", marked("slow", "SEKRIT", markedKey+"-slow", claimHeader+": SEKRIT"))
	refused(newFront(t, hasty), "upstream_timeout", marked("slow", "SEKRIT", markedKey))
	close(proceed)
	f.running.wait(t.Context()) // or the end of this request waits for the store that is down

	id := policy.Scope{Route: f.options.Routes[0].Name}.ID("SEKRIT-unreadable")
	if _, _, err := o.Store.Swap(t.Context(), id, driver.Version{}, driver.Entry{State: driver.Recorded, Token: "x", TTL: time.Hour, Data: []byte("SEKRIT")}); err != nil {
		t.Fatal(err)
	}
	refused(f, "record_unreadable", marked("x", "SEKRIT", markedKey+"-unreadable"))
	down.Store(true)
	refused(f, "store_unavailable", marked("x", "SEKRIT", markedKey))
	if len(seen) != len(policy.Reasons()) {
		t.Errorf("only %d reasons were seen", len(seen))
	}
}
