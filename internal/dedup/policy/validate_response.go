package policy

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"idemproxy/internal/dedup/selector"
)

// This file validates the settings that interpret a response, and those that recover the response
// after an unknown outcome.

// checkResponses validates the settings that determine which responses are recorded, and how.
func (v *validator) checkResponses() {
	r := v.rule
	oneOf(v, "record_response", r.RecordResponse, RecordFull, RecordStatus)
	for i, c := range r.ReleaseIf {
		at := fmt.Sprintf("release_if[%d]", i)
		if c.pattern() != nil {
			v.errs.Add(at, "can't match a pattern, because a response may repeat its client's text, and a false match executes the request again; select a value with json, xml, or header, or use error_if")
			continue
		}
		v.checkCondition(at, c)
		needsValue := c.Header == "" || strings.EqualFold(c.Header, "Grpc-Status") // a success has that header too
		if c.Equals == "" && needsValue {
			v.errs.Add(at+".equals", "is required; set the value that means that the request was not processed, such as retry_later")
		}
	}
	for i, c := range r.ErrorIf {
		v.checkCondition(fmt.Sprintf("error_if[%d]", i), c)
	}
}

func (v *validator) checkCondition(at string, c ValueCondition) {
	values := v.checkSelector(at, selector.Selector{Header: c.Header, JSON: c.JSON, XML: c.XML})
	v.errs.Require(values+countSet(c.BodyMatches, c.BodyNotMatches) == 1, at,
		"set exactly one of these keys: json, xml, header, or, in error_if, body_matches or body_not_matches")
	if c.pattern() != nil && c.Equals != "" {
		v.errs.Add(at+".equals", "has no effect with a pattern; remove it")
	}
	if strings.EqualFold(c.Header, "Grpc-Status") && c.Equals != "" && !isGRPCError(string(c.Equals)) {
		v.errs.Add(at+".equals",
			"must be the number of a gRPC error, from 1 to 16, such as 8 for RESOURCE_EXHAUSTED")
	}
}

func isGRPCError(code string) bool {
	n, _ := strconv.Atoi(code)
	return n >= 1 && n <= 16 && strconv.Itoa(n) == code
}

const needsReconcile = `has no effect unless on_unknown_outcome is "reconcile"`

func (v *validator) checkReconcile() {
	r := v.rule
	c := r.Reconcile
	if r.OnUnknownOutcome != UnknownReconcile {
		v.errs.Require(c == Reconcile{Status: c.Status}, "reconcile", needsReconcile)
		return
	}
	const at = "on_unknown_outcome"
	if r.Reference == (selector.Selector{}) {
		v.errs.Add(at, `"reconcile" requires a reference to look up, such as reference: {json: /payment_ref}`)
	}
	v.errs.Require(r.Fingerprint.Enabled, at, `"reconcile" requires fingerprints, to verify that a retry repeats the original request; remove fingerprint.enabled: false`)
	v.errs.Require(slices.Equal(r.Methods, []string{"POST"}), at, `"reconcile" requires methods: [POST], because finding an item does not prove that an update or deletion ran`)
	v.checkLookupURL()
	if c.Items != "" && !isPointer(c.Items) {
		v.errs.Add("reconcile.items", notAPointer)
	}
	v.errs.Require(isPointer(c.Match), "reconcile.match", "must be a JSON pointer (RFC 6901) to the field of an item that holds the reference, such as /payment_ref")
	v.errs.Require(c.Status >= 200 && c.Status <= 203, "reconcile.status", "must be 200, 201, 202, or 203")
	if c.Wrap != "" && !isPointer(c.Wrap) {
		v.errs.Add("reconcile.wrap", notAPointer)
	}
	if c.DoneIf != (ItemCondition{}) {
		v.errs.Require(isPointer(c.DoneIf.JSON), "reconcile.done_if", "requires json, a JSON pointer (RFC 6901) into the item such as /state")
		v.errs.Require(c.DoneIf.Equals != "", "reconcile.done_if.equals", "is required; set the value that means that the operation has taken effect, such as paid")
	}
}

func (v *validator) checkLookupURL() {
	r := v.rule
	const at = "reconcile.url"
	template := r.Reconcile.URL
	sample := placeholder.ReplaceAllString(template, "x")
	_, err := url.PathUnescape(sample) // a stray % would merge with the value that follows it
	isPath := strings.HasPrefix(sample, "/") && !strings.HasPrefix(sample, "//")
	isEncoded := err == nil && !strings.ContainsFunc(sample, notPrintable) && !strings.ContainsAny(sample, `{}#\`)
	if !isPath || !isEncoded {
		v.errs.Add(at, "must be a URL-encoded path and query on the upstream, without scheme or host, such as /payments?ref={reference}")
		return
	}
	v.errs.Require(strings.Contains(template, "{reference}"), at, "must contain {reference}, such as /payments?ref={reference}")
	for _, m := range placeholder.FindAllStringSubmatch(template, -1) {
		name := m[1]
		switch {
		case name == "reference":
		case !hasWildcard(r.Path, name):
			v.errs.Add(at, "contains {%s}, which is neither {reference} nor one of the route's wildcards", name)
		case !slices.Contains(r.Fingerprint.Parts, PartPath):
			v.errs.Add(at, `contains the wildcard {%s}, so fingerprint.parts must include "path"`, name)
		}
	}
}

func (v *validator) checkResend() {
	r := v.rule
	if r.OnUnknownOutcome != UnknownResend {
		return
	}
	const at = "on_unknown_outcome"
	v.errs.Require(r.Fingerprint.Enabled, at, `"resend" requires fingerprints, to verify that a retry repeats the original request; remove fingerprint.enabled: false`)
	if r.keyedByFingerprint() {
		v.errs.Add(at, `"resend" cannot be used with keys from a fingerprint, because the service would never execute a deliberate repeat; take the key from a header or another selector`)
	}
}
