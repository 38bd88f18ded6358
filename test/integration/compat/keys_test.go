package compat

import (
	"fmt"
	"testing"

	"idemproxy/test/e2e/harness"
)

const (
	deriveFrom = `header_name: [], missing_header: derive, key_from: `
	formPreset = `preset: form, key_from: [{fingerprint: 1h}]` // the longer window outlasts the test
)

// keySettings covers the settings that determine a request's ID, its fingerprint, or what is
// recorded.
var keySettings = map[string]string{
	"version":                  `version: "2"`,
	"tenant":                   `tenant_header: X-Account`,
	"scope_by_route":           `scope_by_route: true`,
	"scope_by_path":            `scope_by_path: true`,
	"identity.from":            `identity: {from: [{header: X-Account}]}`,
	"key from a cookie":        deriveFrom + `[{cookie: session}]`,
	"key from several values":  deriveFrom + `[{all: [{path: id}, {header: X-Account}]}]`,
	"key from the fingerprint": deriveFrom + `[{fingerprint: 1h}], identity_header: X-Account`,
	"webhook without an ID":    `preset: webhook, key_from: [{fingerprint: 1h}]`,
	"webhook":                  `preset: webhook, key_from: [{json: /id}]`,
	"form with identity.from":  formPreset + `, identity: {from: [{cookie: session}]}`,
	"form with a header":       formPreset + `, identity_header: X-Account`,
	"JSON fingerprint":         `fingerprint: {body: json, headers: [X-Account], cookies: [session]}`,
	"reconciliation":           reconciliation,
	"status only":              `record_response: status`,
}

// TestKeysAreUnchanged executes a request on one version and retries it on the other.
func TestKeysAreUnchanged(t *testing.T) {
	var routes string
	targets := map[string]string{}
	for name, settings := range keySettings {
		i := len(targets)
		routes += fmt.Sprintf("\n  - {name: r%d, path: \"/r%d/{id}\", %s}", i, i, settings)
		targets[name] = fmt.Sprintf("/r%d/a", i)
	}
	forEachPair(t, harness.Config{Routes: routes}, func(t *testing.T, p pair) {
		for name, target := range targets {
			t.Run(name, func(t *testing.T) {
				req := request(target)
				p.writer.Send(t, req).WantFresh(t, 201)
				if res := p.reader.Send(t, req); res.Status != 201 {
					t.Errorf("want the recorded 201; the response:\n%s", res)
				}
				p.up.WantBodyExecutions(t, req.Body, 1)
			})
		}
	})
}

// TestKeysFromBodiesAreUnchanged is like TestKeysAreUnchanged, for forms and XML.
func TestKeysFromBodiesAreUnchanged(t *testing.T) {
	const routes = `
  - {name: form, path: /form, scope_by_route: true, ` + deriveFrom + `[{form: order}]}
  - {name: xml, path: /xml, scope_by_route: true, ` + deriveFrom + `[{xml: /pay/order}], fingerprint: {body: xml, ignore: [//sent]}}
  - {name: identity, path: /identity, scope_by_route: true, identity: {from: [{xml: /pay/@user}]}}`
	const xml = `<pay xmlns="urn:shop" user="ann"><order>1</order><sent>now</sent></pay>`
	xmlHeader := []string{"Content-Type: text/xml"}
	forEachPair(t, harness.Config{Routes: routes}, func(t *testing.T, p pair) {
		requests := []harness.Request{
			harness.FormRequest("/form", "order=1&amount=5"),
			harness.MultipartRequest(t, "/form", "order=2", "receipt@a.txt=paid"),
			{Target: "/xml", Header: xmlHeader, Body: xml},
			{Target: "/identity", Key: harness.NewKey(), Header: xmlHeader, Body: xml},
		}
		for _, req := range requests {
			first := p.writer.Send(t, req).WantFresh(t, 201)
			p.reader.Send(t, req).WantReplayOf(t, first)
		}
		p.up.WantExecutions(t, len(requests))
	})
}

// Both versions skip a placeholder and use the next source.
func TestPlaceholderKeysAreUnchanged(t *testing.T) {
	const routes = `  - {name: events, path: /events, ` + deriveFrom + `[{json: /id}, {header: X-Account}]}`
	forEachPair(t, harness.Config{Routes: routes}, func(t *testing.T, p pair) {
		req := request("/events")
		req.Body = `{"id":"undefined"}`
		first := p.writer.Send(t, req).WantFresh(t, 201)
		p.reader.Send(t, req).WantReplayOf(t, first)
		p.up.WantExecutions(t, 1)
	})
}
