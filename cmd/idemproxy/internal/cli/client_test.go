package cli

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The client returns a helpful error for an unexpected response, for example when the address
// belongs to a server other than the control listener.
func TestClientReportsUnexpectedResponses(t *testing.T) {
	for response, want := range map[string]string{
		"200 <html>": "is 127.0.0.1", "404 not here": "returned status 404", "403 no": "control.token_file", "302 moved": "returned status 302",
		`503 {"code":"store_unavailable","detail":"down\u001b[2J"}`: "store_unavailable: down?[2J",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(map[string]int{"200": 200, "404": 404, "403": 403, "302": 302, "503": 503}[response[:3]])
			_, _ = w.Write([]byte(response[4:]))
		}))
		c, err := NewClient(server.URL, "")
		if err != nil {
			t.Fatal(err)
		}
		if err = c.Call(t.Context(), http.MethodGet, "/api/keys/id", nil, nil, new(struct{})); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("response %q: got error %v, want one containing %q", response, err, want)
		}
		server.Close()
	}
}
