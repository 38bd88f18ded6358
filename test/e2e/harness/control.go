package harness

import (
	"encoding/json"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

// ControlToken is the bearer token of a ControlledProxy's control API.
const ControlToken = "token-of-the-control-listener"

// ControlledProxy is a Proxy with the control API enabled.
type ControlledProxy struct {
	*Proxy
	ControlAddr string
	Config      Config
}

// StartWithControl is like [Start], but also enables the control API.
func StartWithControl(t *testing.T, s Config) *ControlledProxy {
	t.Helper()
	c := &ControlledProxy{ControlAddr: testenv.FreeAddr()}
	file := filepath.Join(t.TempDir(), "token")
	WriteFile(t, file, ControlToken+"\n")
	s.Control = fmt.Sprintf("listen: %q, token_file: %q", c.ControlAddr, file)
	c.Config = s
	c.Proxy = Start(t, s)
	c.AddSecrets(ControlToken)
	return c
}

// Call sends an authenticated request to the control API and checks that the response leaks no
// secret.
func (c *ControlledProxy) Call(t *testing.T, method, target, body string) *Response {
	t.Helper()
	raw := fmt.Sprintf("%s %s HTTP/1.1\r\nHost: %s\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n\r\n%s", method, target, c.ControlAddr, ControlToken, len(body), body)
	res, err := RoundTrip(c.ControlAddr, Request{Method: method, Raw: raw})
	if err != nil {
		t.Fatalf("%s %s: %v", method, target, err)
	}
	for _, s := range c.copySecrets() {
		if strings.Contains(res.String(), s) {
			t.Errorf("%s %s leaks %q:\n%s", method, target, s, res)
		}
	}
	return res
}

// DecodeControl checks that a control API response has the given status and error code and returns
// the decoded body. Pass an empty code to expect a successful response.
func DecodeControl[T any](t *testing.T, res *Response, status int, code string) (v T) {
	t.Helper()
	var problem struct{ Code, Detail string }
	if err := json.Unmarshal(res.Body, &problem); err != nil || res.Status != status || problem.Code != code || code != "" && problem.Detail == "" {
		t.Fatalf("want %d %s; the response (%v):\n%s", status, code, err, res)
	}
	if err := json.Unmarshal(res.Body, &v); err != nil {
		t.Fatalf("%v:\n%s", err, res)
	}
	return v
}

// Object is a decoded JSON object.
type Object map[string]any

// KeyInfo is the control API's description of a key.
type KeyInfo struct {
	Hash   string `json:"key_hash"`
	State  string `json:"state"`
	Route  string `json:"route"`
	Owner  string `json:"instance"`
	Status int    `json:"status"`
}

// ListKeys returns all keys that match query, following pagination and removing duplicates. On
// Redis, a page can be empty even if more pages follow, and can repeat keys from earlier pages.
func (c *ControlledProxy) ListKeys(t *testing.T, query string) (keys []KeyInfo) {
	t.Helper()
	seen := map[string]bool{}
	for cursor := ""; ; {
		page := DecodeControl[struct {
			Keys []KeyInfo
			Next string
		}](t, c.Call(t, "GET", "/api/keys?"+query+cursor, ""), 200, "")
		for _, key := range page.Keys {
			if !seen[key.Hash] {
				seen[key.Hash] = true
				keys = append(keys, key)
			}
		}
		if page.Next == "" {
			return keys
		}
		cursor = "&cursor=" + url.QueryEscape(page.Next)
	}
}

// PurgeKeys deletes all keys that match query, following pagination, and returns how many it
// deleted.
func (c *ControlledProxy) PurgeKeys(t *testing.T, query string) (removed int) {
	t.Helper()
	for cursor := ""; ; {
		part := DecodeControl[struct {
			Removed int
			Next    string
		}](t, c.Call(t, "DELETE", "/api/keys?"+query+cursor, ""), 200, "")
		removed += part.Removed
		if part.Next == "" {
			return removed
		}
		cursor = "&cursor=" + url.QueryEscape(part.Next)
	}
}

// ResolveNotExecuted resolves k as not executed. If extraFields is not empty, it holds additional
// fields for the JSON request body and must start with a comma.
func (c *ControlledProxy) ResolveNotExecuted(t *testing.T, k KeyInfo, extraFields string) *Response {
	t.Helper()
	return c.Call(t, "POST", "/api/keys/resolve", fmt.Sprintf(`{"keys": [{"key_hash": %q}], "not_executed": true%s}`, k.Hash, extraFields))
}
