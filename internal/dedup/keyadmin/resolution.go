package keyadmin

import (
	"fmt"
	"maps"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// A Resolution is what an operator found out about requests whose outcome is unknown: that they
// were not executed, or the response that one of them should have got.
type Resolution struct {
	Keys        []KeyRef        `json:"keys"`
	NotExecuted bool            `json:"not_executed,omitempty"` // free the keys: their next requests are executed
	Response    *ManualResponse `json:"response,omitempty"`     // of the one key: record it for its next request
	Force       bool            `json:"force,omitempty"`        // also keys whose requests are running
}

// A KeyRef is a key as an operator saw it.
type KeyRef struct {
	ID    driver.ID `json:"key_hash"`
	Since time.Time `json:"since,omitzero"` // as KeyDetails had it; zero: whatever is there
}

// changed reports whether something else is under the key by now.
func (k KeyRef) changed(now KeyDetails) bool { return !k.Since.IsZero() && !k.Since.Equal(now.Since) }

// A ManualResponse is a response that an operator knows of.
type ManualResponse struct {
	Status int          `json:"status"`
	Header dedup.Fields `json:"header,omitempty"`
	Body   []byte       `json:"body,omitempty"` // base64 in JSON
}

// ResolveResult is what became of the keys of a Resolution.
type ResolveResult struct {
	Resolved int          `json:"resolved"` // how many
	Kept     []SkippedKey `json:"kept"`     // the others, which stay as they are
}

// A SkippedKey is one that stays as it is.
type SkippedKey struct {
	ID   driver.ID `json:"key_hash"`
	Code KeyError  `json:"code"` // why
}

// maxKnownBody is the most bytes of a ManualResponse's body, the default of max_response_body.
const maxKnownBody = setting.MiB

// Validate says everything that is wrong with a resolution, by the paths of its JSON.
func (r *Resolution) Validate() error {
	var f setting.Errors
	f.Require(len(r.Keys) > 0, "keys", "name a key at least")
	named := map[driver.ID]bool{}
	for i, k := range r.Keys {
		f.Require(!named[k.ID], fmt.Sprintf("keys[%d].key_hash", i), "is named before")
		named[k.ID] = true
		if _, err := ParseKeyHash(string(k.ID)); err != nil {
			f.Add(fmt.Sprintf("keys[%d].key_hash", i), "%v", err)
		}
	}
	f.Require(r.NotExecuted != (r.Response != nil), "not_executed", "say either this or the response")
	f.Require(r.Response == nil || len(r.Keys) <= 1, "response", "is that of one key, and several are named")
	if r.Response != nil {
		f.Nest("response", r.Response.faults())
	}
	return f.Err()
}

// Validate says everything that is wrong with a response.
func (r *ManualResponse) Validate() error { return r.faults().Err() }

func (r *ManualResponse) faults() setting.Errors {
	var f setting.Errors
	f.Require(r.Status >= 200 && r.Status <= 599, "status", "must be from 200 to 599")
	if usual := policy.DefaultRule(); usual.Releases(r.Status) || usual.Unknown(r.Status) {
		f.Add("status", "%d makes clients try again, and they would get it again until the record's ttl ends: if the request was not executed, free its key", r.Status)
	}
	f.Require(len(r.Body) == 0 || r.Status != 204 && r.Status != 304, "body", "a response of status %d has none", r.Status)
	f.Require(setting.Size(len(r.Body)) <= maxKnownBody, "body", "must have at most %v", maxKnownBody)
	grpc, ended := false, false
	for name, values := range r.Header {
		switch textproto.CanonicalMIMEHeaderKey(name) {
		case "Content-Type":
			grpc = slices.ContainsFunc(values, isGRPC)
		case "Grpc-Status":
			ended = true
		}
		switch {
		case !httpguts.ValidHeaderFieldName(name) || !allOf(values, httpguts.ValidHeaderFieldValue):
			f.Add("header", "has a name or a value that HTTP forbids")
		case policy.HopByHop(name) || textproto.CanonicalMIMEHeaderKey(name) == "Content-Length":
			f.Add("header", "%s belongs to the connection or the length of the body, and is set by itself", textproto.CanonicalMIMEHeaderKey(name))
		}
	}
	f.Require(!grpc || ended && len(r.Body) == 0, "header", "a gRPC response with a message ends with trailers, which can't be recorded by hand: record an error, with Grpc-Status and without a body")
	return f
}

// isGRPC reports whether a media type is that of gRPC. That of gRPC-Web has its trailers in the body.
func isGRPC(mediaType string) bool {
	mediaType = strings.ToLower(mediaType)
	return strings.HasPrefix(mediaType, "application/grpc") && !strings.HasPrefix(mediaType, "application/grpc-web")
}

func allOf(values []string, ok func(string) bool) bool {
	return !slices.ContainsFunc(values, func(v string) bool { return !ok(v) })
}

// record is the response in the place of the request's claim, which says what the client's retry must be like.
func (r *ManualResponse) record(now time.Time) *dedup.Record {
	header := dedup.Fields{}
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		canonical := textproto.CanonicalMIMEHeaderKey(name)
		header[canonical] = append(header[canonical], r.Header[name]...)
	}
	if len(header["Date"]) == 0 { // all replays have the same
		header["Date"] = []string{now.UTC().Format("Mon, 02 Jan 2006 15:04:05 GMT")}
	}
	if r.Status != 204 && r.Status != 304 {
		header["Content-Length"] = []string{strconv.Itoa(len(r.Body))}
	}
	return &dedup.Record{Time: now, Status: r.Status, Header: header, Body: r.Body}
}
