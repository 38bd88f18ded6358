package control

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/server/health"
	"idemproxy/internal/store/memstore"
	"idemproxy/test/support/testenv"
)

const testToken = "0123456789abcdef-token"

// fakeProgram is a Program that has one route and rejects every reload.
type fakeProgram struct {
	draining bool
	settings any // returned as the route's Settings
}

func (p *fakeProgram) Routes() []Route {
	rule := policy.DefaultRule()
	rule.Name, rule.Path = "payments", "/pay"
	return []Route{{Rule: &rule, Settings: p.settings}}
}

func (p *fakeProgram) Warnings() []health.Warning { return nil }

func (p *fakeProgram) Conditions() (bool, []health.Condition) {
	return !p.draining, []health.Condition{}
}
func (p *fakeProgram) Drain(string) { p.draining = true }
func (*fakeProgram) Pause(context.Context, time.Duration, string) (func(), error) {
	return func() {}, nil
}
func (*fakeProgram) Resume(string) error { return errors.New("no pause") }
func (*fakeProgram) Reload(string) (ReloadResult, []string) {
	return "rejected", []string{"c.yaml:1:1: wrong"}
}

func start(t *testing.T, change func(*Config)) (*Server, error) {
	t.Helper()
	m := memstore.Open(memstore.DefaultConfig())
	t.Cleanup(func() { m.Close() })
	o := Options{
		Listen: "127.0.0.1:9091", Program: &fakeProgram{}, Store: m,
		Metrics: metrics.New("1.2.3", metrics.Labels{}), Log: zap.NewNop(), LogLevel: zap.NewAtomicLevel(),
	}
	if change != nil {
		change(&o.Config)
	}
	return newServer(o)
}

func withToken(t *testing.T, token string) func(*Config) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "token")
	writeToken(t, file, token)
	return func(c *Config) { c.TokenFile = file }
}

func writeToken(t *testing.T, file, token string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

// do sends a request to s. The call argument has the form "METHOD /target". Each header has the
// form "Name: value".
func (s *Server) do(call, body string, header ...string) *httptest.ResponseRecorder {
	method, target, _ := strings.Cut(call, " ")
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	r.Host = "127.0.0.1:9091"
	for _, line := range header {
		name, value, _ := strings.Cut(line, ": ")
		if name == "Host" {
			r.Host = value
		}
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w
}

func (s *Server) wantResponse(t *testing.T, status int, code, call, body string, header ...string) {
	t.Helper()
	w := s.do(call, body, header...)
	kind := "application/json"
	if code != "" {
		kind, code = "application/problem+json", `"code":"`+code+`"`
	}
	h := w.Header()
	if w.Code != status || !strings.Contains(w.Body.String(), code) || h.Get("Content-Type") != kind {
		t.Errorf("%s %q: got %d %s %s, want %d %s", call, header, w.Code, h.Get("Content-Type"), w.Body, status, code)
	}
	if h.Get("Cache-Control") != "no-store" || h.Get("X-Content-Type-Options") != "nosniff" || h.Get("Access-Control-Allow-Origin") != "" {
		t.Errorf("%s: got header %v, want no-store, nosniff and no CORS", call, h)
	}
	if (status == 401) != (h.Get("WWW-Authenticate") == "Bearer") {
		t.Errorf("%s: got %d with WWW-Authenticate %q, want Bearer exactly for 401", call, status, h.Get("WWW-Authenticate"))
	}
}

const testHash = "47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU"

func TestWithoutToken(t *testing.T) {
	c, err := start(t, func(c *Config) { c.PProf = true })
	if err != nil {
		t.Fatal(err)
	}
	for _, call := range []string{"GET /api/status", "GET /api/keys", "GET /api/keys?state=unknown&route=payments&older_than=90m&limit=1000", "GET /api/keys/" + testHash} {
		c.wantResponse(t, 200, "", call, "")
		c.wantResponse(t, 200, "", call, "", "Sec-Fetch-Site: none")
		c.wantResponse(t, 200, "", call, "", "Sec-Fetch-Site: same-origin", "Origin: http://127.0.0.1:9091")
		for _, host := range []string{"localhost:9091", "[::1]:9091", "127.0.0.1", "LOCALHOST."} {
			c.wantResponse(t, 200, "", call, "", "Host: "+host)
		}
		for _, host := range []string{"rebound.example:9091", "192.0.2.1:9091", "localhost.rebound.example", "127.0.0.1.rebound.example", ""} {
			c.wantResponse(t, 403, "wrong_host", call, "", "Host: "+host)
		}
		for _, header := range []string{"Sec-Fetch-Site: cross-site", "Sec-Fetch-Site: same-site", "Origin: http://evil.example", "Origin: null", "Origin: http://127.0.0.1:3000"} {
			c.wantResponse(t, 403, "cross_origin", call, "", header)
		}
	}
	for _, call := range []string{
		"POST /drain", "POST /reload", "DELETE /api/keys", "DELETE /api/keys/" + testHash,
		"POST /api/keys/resolve", "POST /nothing", "OPTIONS /drain",
	} {
		c.wantResponse(t, 403, "read_only", call, "")
		c.wantResponse(t, 403, "read_only", call, "", "Authorization: Bearer "+testToken)
	}
	if c.Program.(*fakeProgram).draining {
		t.Error("a read-only server changed state")
	}
	for _, call := range []string{"GET /drain", "GET /reload", "GET /page/page.js", "GET /api/keys/" + testHash + "/x"} {
		c.wantResponse(t, 404, "no_such_call", call, "")
	}
	if w := c.do("GET /debug/pprof/goroutine?debug=1", ""); w.Code != 200 || !strings.Contains(w.Body.String(), "goroutine profile") {
		t.Errorf("pprof: got %d %.100s, want 200 with a goroutine profile", w.Code, w.Body)
	}
}

func TestWithToken(t *testing.T) {
	var file string
	set := withToken(t, testToken)
	c, err := start(t, func(c *Config) { set(c); file = c.TokenFile })
	if err != nil {
		t.Fatal(err)
	}
	token := "Authorization: Bearer " + testToken
	for _, call := range []string{"GET /api/status", "GET /api/keys", "GET /api/keys/" + testHash, "DELETE /api/keys", "POST /drain"} {
		for _, wrong := range []string{"X-Nothing: x", "Authorization: Bearer ", "Authorization: Bearer " + testToken + "x", "Authorization: Basic " + testToken, "Authorization: " + testToken, "Cookie: token=" + testToken} {
			c.wantResponse(t, 401, "unauthorized", call, "", wrong)
		}
		c.wantResponse(t, 403, "cross_origin", call, "", token, "Sec-Fetch-Site: cross-site")
		c.wantResponse(t, 403, "cross_origin", call, "", token, "Origin: https://evil.example")
	}
	if c.Program.(*fakeProgram).draining {
		t.Error("drained without a token")
	}
	// with a token, any Host is allowed
	c.wantResponse(t, 200, "", "GET /api/status", "", token, "Host: idemproxy.example")
	c.wantResponse(t, 200, "", "GET /api/status", "", "Authorization: bearer  "+testToken)
	c.wantResponse(t, 404, "key_free", "DELETE /api/keys/"+testHash, "", token)
	c.wantResponse(t, 404, "key_free", "POST /api/keys/resolve", `{"keys": [{"key_hash": "`+testHash+`"}], "not_executed": true}`, token)
	c.wantResponse(t, 200, "", "DELETE /api/keys?state=unknown", "", token)
	c.wantResponse(t, 400, "bad_request", "DELETE /api/keys?state=in_progress", "", token)
	c.wantResponse(t, 422, "config_refused", "POST /reload", "", token)
	resolve := `{"keys": [{"key_hash": "` + testHash + `"}], "not_executed": true`
	for _, body := range []string{"", "text", resolve + `, "x": 1}`, strings.Repeat(" ", maxBody) + resolve + "}"} {
		c.wantResponse(t, 400, "bad_request", "POST /api/keys/resolve", body, token)
	}
	c.wantResponse(t, 404, "no_such_call", "GET /debug/pprof/", "", token)
	c.wantResponse(t, 200, "", "POST /drain", "", token)
	if !c.Program.(*fakeProgram).draining {
		t.Error("POST /drain did not drain")
	}

	writeToken(t, file, "another-0123456789abcdef")
	// ensures a new modification time regardless of timestamp resolution
	later := time.Now().Add(time.Hour)
	if err := os.Chtimes(file, later, later); err != nil {
		t.Fatal(err)
	}
	renewed := "Authorization: Bearer another-0123456789abcdef"
	testenv.Eventually(t, "the new token is accepted", func() bool { return c.do("GET /api/status", "", renewed).Code == 200 })
	c.wantResponse(t, 401, "unauthorized", "GET /api/status", "", token)
}

// The page's static files need no token, but the API does. The page loads no external resources.
func TestPage(t *testing.T) {
	c, err := start(t, withToken(t, testToken))
	if err != nil {
		t.Fatal(err)
	}
	paths := []string{"/"}
	files, err := pageFiles.ReadDir("page")
	if err != nil || len(files) < 8 {
		t.Fatalf("got %d files, %v, want at least 8", len(files), err)
	}
	for _, file := range files {
		paths = append(paths, "/"+file.Name())
	}
	for _, path := range paths {
		w := c.do("GET "+path, "")
		text := strings.ReplaceAll(w.Body.String(), "http://www.w3.org/2000/svg", "")
		if w.Code != 200 || w.Header().Get("Content-Type") == "" || w.Header().Get("Content-Security-Policy") != pagePolicy || len(text) < 100 {
			t.Errorf("%s: got %d %v, want 200 with a body, Content-Type and Content-Security-Policy", path, w.Code, w.Header())
		}
		for _, forbidden := range []string{"://", "innerHTML", "insertAdjacent", "document.write", "eval(", " style=", "onclick=", "onload=", "localStorage", "cookie", "<style", "url("} {
			if strings.Contains(text, forbidden) {
				t.Errorf("%s contains forbidden text %q", path, forbidden)
			}
		}
		c.wantResponse(t, 401, "unauthorized", "POST "+path, "")
		c.wantResponse(t, 403, "cross_origin", "GET "+path, "", "Sec-Fetch-Site: cross-site")
	}
	const crossSite, topLevel = "Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: document"
	if w := c.do("GET /", "", crossSite, topLevel); w.Code != 200 {
		t.Errorf("link from another site: got status %d, want 200", w.Code)
	}
	c.wantResponse(t, 403, "cross_origin", "GET /", "", crossSite, "Sec-Fetch-Dest: iframe")
	c.wantResponse(t, 403, "cross_origin", "GET /api/status", "", crossSite, topLevel)
	index := c.do("GET /", "").Body.String()
	if strings.Count(index, "<script") != 1 || !strings.Contains(index, `<script type="module" src="/page.js"></script>`) {
		t.Errorf("want /page.js as the only script, got:\n%s", index)
	}
	c.wantResponse(t, 401, "unauthorized", "GET /api/status", "")
}

// Unknown and invalid parameters are rejected. If they were ignored, a purge with a misspelled
// filter would remove every key.
func TestInvalidParametersAreRejected(t *testing.T) {
	c, err := start(t, withToken(t, testToken))
	if err != nil {
		t.Fatal(err)
	}
	for _, query := range []string{
		"older-than=1h", "cause=500", "state=done", "state=", "state=unknown&state=completed", "older_than=1", "older_than=-1h", "older_than=0s",
		"limit=0", "limit=1001", "limit=x", "cursor=x", "State=unknown", "a;b", "%zz", "=x",
	} {
		for _, method := range []string{http.MethodGet, http.MethodDelete} {
			c.wantResponse(t, 400, "bad_request", method+" /api/keys?"+query, "", "Authorization: Bearer "+testToken)
		}
	}
	for _, call := range []string{
		"GET /api/keys/x", "GET /api/keys/" + testHash + "=", "GET /api/keys/" + testHash + "?body=1", "GET /api/keys/" + testHash + "?force=1",
		"DELETE /api/keys/" + testHash + "?force=1", "POST /api/keys/resolve?force=1", "POST /drain?x=1", "GET /api/status?x", "POST /reload?x",
	} {
		c.wantResponse(t, 400, "bad_request", call, "", "Authorization: Bearer "+testToken)
	}
	c.wantResponse(t, 400, "bad_request", "DELETE /api/keys", "state=unknown", "Authorization: Bearer "+testToken)
	key := `{"key_hash": "` + testHash + `"}`
	for _, resolution := range []string{
		`{"keys": [` + key + `], "not_executed": true, "forced": true}`, `{"keys": [` + key + `], "keys": [` + key + `], "not_executed": true}`,
		`{"keys": [` + key + `], "not_executed": true} {}`, `{"keys": [` + key + `, ` + key + `], "not_executed": true}`,
	} {
		c.wantResponse(t, 400, "bad_request", "POST /api/keys/resolve", resolution, "Authorization: Bearer "+testToken)
	}
}

// The start of a response is encoded before its status is sent, so an encoding error can still
// become a 500.
func TestEncodingError(t *testing.T) {
	c, err := start(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.Program.(*fakeProgram).settings = func() {}
	c.wantResponse(t, 500, "not_encoded", "GET /api/status", "")
}

func TestInvalidTokenFile(t *testing.T) {
	for _, token := range []string{"", "   ", "short"} {
		if _, err := start(t, withToken(t, token)); err == nil || !strings.Contains(err.Error(), "control.token_file") || token != "" && strings.Contains(err.Error(), "short") {
			t.Errorf("token %q: got %v, want an error that names the setting but not the token", token, err)
		}
	}
	if _, err := start(t, func(c *Config) { c.TokenFile = "/nowhere/token" }); err == nil || !strings.Contains(err.Error(), "/nowhere/token") {
		t.Errorf("missing file: got %v, want an error that names the file", err)
	}
}

func TestConfigValidate(t *testing.T) {
	for _, tc := range []struct {
		c    Config
		path string
	}{
		{Config{}, ""},
		{Config{Listen: "127.0.0.1:9091"}, ""},
		{Config{Listen: "127.9.9.9:9091"}, ""},
		{Config{Listen: "[::1]:9091"}, ""},
		{Config{Listen: "localhost:9091", PProf: true}, ""},
		{Config{Listen: ":9091", TokenFile: "/t"}, ""},
		{Config{Listen: "10.0.0.1:9091", TokenFile: "/t"}, ""},
		{Config{Listen: ":9091"}, "listen"},
		{Config{Listen: "0.0.0.0:9091"}, "listen"},
		{Config{Listen: "[::]:9091"}, "listen"},
		{Config{Listen: "10.0.0.1:9091"}, "listen"},
		{Config{Listen: "localhost.example:9091"}, "listen"},
		{Config{Listen: "9091"}, "listen"},
		{Config{TokenFile: "/t"}, "token_file"},
		{Config{PProf: true}, "pprof"},
	} {
		errs := tc.c.Validate()
		if got := len(errs); tc.path == "" && got > 0 || tc.path != "" && (got != 1 || errs[0].Path != tc.path) {
			t.Errorf("%+v: got errors %v, want path %q", tc.c, errs, tc.path)
		}
	}
}
