// Package problem writes the proxy's own error responses: RFC 9457 problem details for API clients, an HTML
// page for browsers, and a status for gRPC clients.
package problem

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"time"

	"idemproxy/internal/dedup/policy"
)

// A template is the proxy's own response for one reason.
type template struct {
	status int
	title  string
	line   string // for clients that read one line only
	retry  string // X-Should-Retry, which official SDKs obey: "true", "false" or ""
	page   string // for people with a browser: first what happened, then what to do
}

// Pages for several reasons.
const (
	pageAgain   = "This page could not be processed. Please go back, reload the page and try again."
	pageLogin   = "We don't know who you are. Please log in and try again."
	pageLater   = "We can't process this at the moment. Please wait a moment and reload this page."
	pageUnknown = "We don't know whether this was processed. Your order may have been placed, or your change saved. Please check your account or your email, or contact us, before you submit it again."
)

// defaultTemplates is the table of all reasons. The titles of the first three are those of
// draft-ietf-httpapi-idempotency-key-header.
func defaultTemplates() map[policy.Reason]template {
	return map[policy.Reason]template{
		policy.ReasonMissingKey:          {400, "Idempotency-Key is missing", "idempotency-key missing", "", pageAgain},
		policy.ReasonKeyReuse:            {422, "Idempotency-Key is already used", "idempotency-key reused with a different request", "false", "You have sent this page before, with other details. Only the first time counts. To send something new, please open the page anew."},
		policy.ReasonInProgress:          {409, "A request is outstanding for this Idempotency-Key", "idempotency-key in-flight; retry shortly", "true", "What you sent is being processed. Please wait a moment and reload this page."},
		policy.ReasonInvalidKey:          {400, "Idempotency-Key is invalid", "idempotency-key invalid", "", pageAgain},
		policy.ReasonBadRequest:          {400, "Request is malformed", "request malformed", "", pageAgain},
		policy.ReasonMissingIdentity:     {400, "Client identity is missing", "client identity missing", "", pageLogin},
		policy.ReasonInvalidIdentity:     {400, "Client identity is invalid", "client identity invalid", "", pageLogin},
		policy.ReasonInvalidToken:        {401, "Bearer token is invalid", "bearer token invalid", "", pageLogin},
		policy.ReasonIdentityUnavailable: {503, "Client identity can't be verified", "client identity unverifiable; retry shortly", "true", pageLater},
		policy.ReasonRequestTooLarge:     {413, "Request body is too large", "request body too large", "", "What you sent is too large. Please go back and send less, such as a smaller picture."},
		policy.ReasonRequestTimeout:      {408, "Request body did not arrive in time", "request body did not arrive in time", "", "What you sent did not arrive completely. Please go back and try again."},
		policy.ReasonNestedProxy:         {421, "Two proxies share their idempotency keys", "two proxies share their idempotency keys; not executed", "false", "Something is set up wrongly here. Please tell us, and don't send this again."},
		policy.ReasonOutcomeUnknown:      {409, "The outcome of the request with this Idempotency-Key is unknown", "idempotency-key outcome unknown; not executed again", "false", pageUnknown},
		policy.ReasonReplayScope:         {409, "Idempotency-Key belongs to other credentials", "idempotency-key used with other credentials", "false", "This was sent before, by another login. Please look into your account before you send it again."},
		policy.ReasonResponseNotStored:   {409, "The response for this Idempotency-Key was not kept", "idempotency-key executed; its response was not kept", "false", "We have received this already. The answer can't be shown again: please look into your account or your e-mail, and don't send it again."},
		policy.ReasonTooManyKeys:         {429, "Too many idempotency keys", "too many idempotency keys in use; retry later", "true", "You have sent very much in a short time. Please try again later."},
		policy.ReasonReplayAuth:          {503, "Permission for the replay can't be checked", "replay permission unavailable; retry shortly", "true", pageLater},
		policy.ReasonRecordUnreadable:    {503, "The record for this Idempotency-Key can't be read", "idempotency record unreadable; retry later", "true", pageLater},
		policy.ReasonOverloaded:          {503, "The proxy is overloaded", "proxy overloaded; retry shortly", "true", pageLater},
		policy.ReasonStoreUnavailable:    {503, "Idempotency store is unavailable", "idempotency store unavailable; retry shortly", "true", pageLater},
		policy.ReasonUpstreamUnreachable: {502, "Upstream can't be reached", "upstream unreachable", "", pageLater},
		policy.ReasonUpstreamTimeout:     {504, "Upstream did not respond in time", "upstream timed out", "", pageUnknown},
		policy.ReasonUpstreamFailed:      {502, "Upstream failed while it responded", "upstream failed", "", pageUnknown},
	}
}

// A details is the body of a refusal (RFC 9457), with the extension members code and error. Its
// type is always ours, while the code may be the word that the rule has for it.
type details struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail"`
	Code   string `json:"code"`
	Error  string `json:"error"`
}

// A simpleError is the body of a refusal under errors.format: simple.
type simpleError struct {
	Error string `json:"error"`
	Code  string `json:"code"`
}

// Writer are the proxy's own responses in the words of one rule.
type Writer struct {
	byReason map[policy.Reason]template
	codes    map[policy.Reason]string
	simple   bool
	link     string // "" for none
}

// NewWriter returns the refusals of a rule or, of nil, those where there is none.
func NewWriter(rule *policy.Rule) *Writer {
	f := &Writer{byReason: defaultTemplates()}
	if rule == nil {
		return f
	}
	f.codes, f.simple = rule.Errors.Codes, rule.Errors.Format == policy.ErrorsSimple
	if rule.MismatchStatus != 0 {
		reuse := f.byReason[policy.ReasonKeyReuse]
		reuse.status = rule.MismatchStatus
		f.byReason[policy.ReasonKeyReuse] = reuse
	}
	if rule.DocsURL != "" {
		f.link = "<" + rule.DocsURL + `>; rel="describedby"`
	}
	return f
}

// Write sends a rejection as a gRPC status, an HTML page or JSON. It echoes nothing that the client sent.
func (f *Writer) Write(w http.ResponseWriter, r *http.Request, rejection *policy.Rejection) {
	is := f.byReason[rejection.Reason]
	h := w.Header()
	if rejection.Reason == policy.ReasonInvalidToken {
		h.Set("WWW-Authenticate", `Bearer error="invalid_token"`) // RFC 6750, 3
	}
	if f.link != "" {
		h.Set("Link", f.link)
	}
	if rejection.RetryAfter > 0 {
		// Whole seconds and at least one (RFC 9110, 10.2.3); the SDKs that know
		// retry-after-ms prefer it.
		ms := (rejection.RetryAfter + time.Millisecond - 1).Milliseconds()
		h.Set("Retry-After", strconv.FormatInt(max(1, ms/1000), 10))
		h.Set("Retry-After-Ms", strconv.FormatInt(ms, 10))
	}
	if is.retry != "" {
		h.Set("X-Should-Retry", is.retry)
	}
	code := cmp.Or(f.codes[rejection.Reason], string(rejection.Reason))
	if media := grpcMediaType(r); media != "" {
		is.writeGRPC(w, media, code, rejection)
		return
	}
	var body []byte // of strings and numbers, which can't fail
	switch {
	case isNavigation(r):
		h.Set("Content-Type", "text/html; charset=utf-8")
		if is.page == pageUnknown && r.Method == http.MethodGet { // who only looks has ordered nothing
			is.page = pageLater
		}
		body = htmlPage(is.page)
	case f.simple:
		h.Set("Content-Type", "application/json")
		body, _ = json.Marshal(simpleError{Error: is.line, Code: code})
	default:
		h.Set("Content-Type", "application/problem+json")
		body, _ = json.Marshal(details{
			Type: "urn:idemproxy:problem:" + string(rejection.Reason), Title: is.title, Status: is.status,
			Detail: rejection.Detail, Code: code, Error: is.line,
		})
	}
	h.Set("Vary", "Accept, Sec-Fetch-Mode")
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Length", strconv.Itoa(len(body)+1))
	w.WriteHeader(is.status)
	_, _ = w.Write(append(body, '\n')) // a client that is gone can ask again
}

// isNavigation reports whether a browser will display the response as a page.
//
// Browsers send no Sec-Fetch-Mode to plain-HTTP origins. There, XHTML in Accept distinguishes them from
// libraries that also list HTML first, such as Java's HttpURLConnection.
func isNavigation(r *http.Request) bool {
	if mode := r.Header.Get("Sec-Fetch-Mode"); mode != "" {
		return mode == "navigate"
	}
	accept := strings.ToLower(r.Header.Get("Accept"))
	return strings.HasPrefix(accept, "text/html") && strings.Contains(accept, "application/xhtml+xml")
}

// htmlPage is a document without scripts that can be read on a phone. Its heading is the first sentence.
func htmlPage(text string) []byte {
	what, advice, _ := strings.Cut(text, ". ")
	return []byte(`<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>` + what + `</title>
<style>body { max-width: 32em; margin: 15vh auto; padding: 0 1em; font: 1.1em/1.5 sans-serif }</style>
<h1>` + what + `</h1>
<p>` + advice + `</p>`)
}
