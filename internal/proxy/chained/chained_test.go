package chained

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/store/driver"
)

const claim = "token-of-the-outer-claim"

func forwarded(method, target string, body io.Reader) *http.Request {
	r := httptest.NewRequest(method, target, body)
	r.Header.Set(ClaimHeader, claim)
	return r
}

// reject returns the response of an inner proxy that rejects r after it has read n bytes of the
// body.
func reject(r *http.Request, n int64, status int) *http.Response {
	proof, w := BeginProof(r), httptest.NewRecorder()
	_, _ = io.CopyN(io.Discard, r.Body, n)
	proof.Send(w)
	w.WriteHeader(status)
	return w.Result()
}

func TestProofCoversWholeRequest(t *testing.T) {
	for _, read := range []int64{0, 2, 100} {
		res := reject(forwarded("POST", "/pay?a=1", strings.NewReader("body")), read, 400)
		for name, tc := range map[string]struct {
			claim                driver.Token
			method, target, body string
			want                 bool
		}{
			"same request":  {claim, "POST", "/pay?a=1", "body", true},
			"another claim": {"other", "POST", "/pay?a=1", "body", false},
			"other method":  {claim, "PUT", "/pay?a=1", "body", false},
			"other query":   {claim, "POST", "/pay?a=2", "body", false},
			"shorter body":  {claim, "POST", "/pay?a=1", "bo", false},
		} {
			if got := ProvesNotForwarded(res, tc.claim, httptest.NewRequest(tc.method, tc.target, nil), []byte(tc.body)); got != tc.want {
				t.Errorf("%s, after %d bytes were read: got %v, want %v", name, read, got, tc.want)
			}
		}
	}
}

func TestNoProof(t *testing.T) {
	truncated := io.MultiReader(strings.NewReader("body"), iotest.ErrReader(io.ErrUnexpectedEOF))
	for name, res := range map[string]*http.Response{
		"request without a claim": reject(httptest.NewRequest("POST", "/pay", strings.NewReader("body")), 0, 400),
		"truncated body":          reject(forwarded("POST", "/pay", truncated), 0, 400),
		"successful response":     reject(forwarded("POST", "/pay", strings.NewReader("body")), 0, 200),
	} {
		if ProvesNotForwarded(res, claim, httptest.NewRequest("POST", "/pay", nil), []byte("body")) {
			t.Errorf("%s: the response counts as a proof", name)
		}
	}
}

func conflict(c dedup.Conflict) dedup.Decision {
	d := dedup.InProgress(time.Second)
	d.Conflict = c
	return d
}

func TestIsNested(t *testing.T) {
	direct, chained := httptest.NewRequest("POST", "/pay", nil), forwarded("POST", "/pay", nil)
	if !IsNested(chained, conflict(dedup.Conflict{Token: claim})) {
		t.Error("a conflict with the outer proxy's claim is not nested")
	}
	if IsNested(chained, conflict(dedup.Conflict{Token: "other"})) {
		t.Error("a conflict with another claim is nested")
	}
	if IsNested(direct, conflict(dedup.Conflict{})) {
		t.Error("a missing header matches a missing token")
	}
}

// Only the same request may get the status that makes the outer proxy release its key.
func TestNestedRejection(t *testing.T) {
	for same, want := range map[bool]rejection.Reason{true: rejection.NestedProxy, false: rejection.InProgress} {
		if got := NestedRejection(conflict(dedup.Conflict{Token: claim, SameRequest: same})); got.Reason != want || !errors.Is(got, ErrNested) {
			t.Errorf("same request %v: got %v, want %s with ErrNested", same, got, want)
		}
	}
}
