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
	"idemproxy/internal/proxy/health"
	"idemproxy/internal/store/memstore"
)

const aToken = "0123456789abcdef-token"

// program has one route, and refuses each new configuration.
type program struct {
	draining bool
	settings any // of the route
}

func (p *program) Routes() []Route {
	rule := policy.DefaultRule()
	rule.Name, rule.Path = "payments", "/pay"
	return []Route{{Rule: &rule, Settings: p.settings}}
}

func (p *program) Conditions() (bool, []health.Condition) { return !p.draining, []health.Condition{} }
func (p *program) Drain(string)                           { p.draining = true }
func (*program) Pause(context.Context, time.Duration, string) (func(), error) {
	return func() {}, nil
}
func (*program) Resume(string) error { return errors.New("no pause") }
func (*program) Reload(string) (string, []string) {
	return "rejected", []string{"c.yaml:1:1: wrong"}
}

func start(t *testing.T, change func(*Config)) (*Server, error) {
	t.Helper()
	m := memstore.Open(memstore.DefaultConfig())
	t.Cleanup(func() { m.Close() })
	o := Options{
		Config: Config{Listen: "127.0.0.1:9091"}, Program: &program{}, Store: m,
		Metrics: metrics.New("1.2.3"), Log: zap.NewNop(), LogLevel: zap.NewAtomicLevel(),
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

// ask asks the control listener: "METHOD /target", and header lines.
func (s *Server) ask(call, body string, header ...string) *httptest.ResponseRecorder {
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

func (s *Server) responds(t *testing.T, status int, code, call, body string, header ...string) {
	t.Helper()
	w := s.ask(call, body, header...)
	kind := "application/json"
	if code != "" {
		kind, code = "application/problem+json", `"code":"`+code+`"`
	}
	h := w.Header()
	if w.Code != status || !strings.Contains(w.Body.String(), code) || h.Get("Content-Type") != kind {
		t.Errorf("%s %q: %d %s %s, want %d %s", call, header, w.Code, h.Get("Content-Type"), w.Body, status, code)
	}
	if h.Get("Cache-Control") != "no-store" || h.Get("X-Content-Type-Options") != "nosniff" || h.Get("Access-Control-Allow-Origin") != "" {
		t.Errorf("%s: header %v", call, h)
	}
	if (status == 401) != (h.Get("WWW-Authenticate") == "Bearer") {
		t.Errorf("%s: %d with WWW-Authenticate %q", call, status, h.Get("WWW-Authenticate"))
	}
}

const aHash = "47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU"

func TestWithoutAToken(t *testing.T) {
	c, err := start(t, func(c *Config) { c.PProf = true })
	if err != nil {
		t.Fatal(err)
	}
	for _, call := range []string{"GET /api/status", "GET /api/keys", "GET /api/keys?state=unknown&route=payments&older_than=90m&limit=1000", "GET /api/keys/" + aHash, "GET /loglevel"} {
		c.responds(t, 200, "", call, "")
		c.responds(t, 200, "", call, "", "Sec-Fetch-Site: none")
		c.responds(t, 200, "", call, "", "Sec-Fetch-Site: same-origin", "Origin: http://127.0.0.1:9091")
		for _, host := range []string{"localhost:9091", "[::1]:9091", "127.0.0.1", "LOCALHOST."} {
			c.responds(t, 200, "", call, "", "Host: "+host)
		}
		for _, host := range []string{"rebound.example:9091", "192.0.2.1:9091", "localhost.rebound.example", "127.0.0.1.rebound.example", ""} {
			c.responds(t, 403, "wrong_host", call, "", "Host: "+host)
		}
		for _, header := range []string{"Sec-Fetch-Site: cross-site", "Sec-Fetch-Site: same-site", "Origin: http://evil.example", "Origin: null", "Origin: http://127.0.0.1:3000"} {
			c.responds(t, 403, "cross_origin", call, "", header)
		}
	}
	for _, call := range []string{
		"POST /drain", "POST /reload", "PUT /loglevel", "DELETE /api/keys", "DELETE /api/keys/" + aHash,
		"POST /api/keys/resolve", "GET /api/keys/" + aHash + "?body=1", "POST /nothing", "OPTIONS /drain",
	} {
		c.responds(t, 403, "read_only", call, `{"level": "debug"}`)
		c.responds(t, 403, "read_only", call, `{"level": "debug"}`, "Authorization: Bearer "+aToken)
	}
	if c.Program.(*program).draining || c.LogLevel.Level() != zap.InfoLevel {
		t.Error("something was changed")
	}
	for _, call := range []string{"GET /drain", "GET /reload", "GET /page/page.js", "GET /api/keys/" + aHash + "/x"} {
		c.responds(t, 404, "no_such_call", call, "")
	}
	if w := c.ask("GET /debug/pprof/goroutine?debug=1", ""); w.Code != 200 || !strings.Contains(w.Body.String(), "goroutine profile") {
		t.Errorf("pprof: %d %.100s", w.Code, w.Body)
	}
}

func TestWithAToken(t *testing.T) {
	var file string
	set := withToken(t, aToken)
	c, err := start(t, func(c *Config) { set(c); file = c.TokenFile })
	if err != nil {
		t.Fatal(err)
	}
	token := "Authorization: Bearer " + aToken
	for _, call := range []string{"GET /api/status", "GET /api/keys", "GET /api/keys/" + aHash + "?body=1", "GET /loglevel", "DELETE /api/keys", "POST /drain"} {
		for _, wrong := range []string{"X-Nothing: x", "Authorization: Bearer ", "Authorization: Bearer " + aToken + "x", "Authorization: Basic " + aToken, "Authorization: " + aToken, "Cookie: token=" + aToken} {
			c.responds(t, 401, "unauthorized", call, "", wrong)
		}
		c.responds(t, 403, "cross_origin", call, "", token, "Sec-Fetch-Site: cross-site")
		c.responds(t, 403, "cross_origin", call, "", token, "Origin: https://evil.example")
	}
	if c.Program.(*program).draining {
		t.Error("drained without a token")
	}
	c.responds(t, 200, "", "GET /api/status", "", token, "Host: idemproxy.example") // the token is what counts
	c.responds(t, 200, "", "GET /api/status", "", "Authorization: bearer  "+aToken)
	c.responds(t, 404, "key_free", "DELETE /api/keys/"+aHash, "", token)
	c.responds(t, 404, "key_free", "POST /api/keys/resolve", `{"keys": [{"key_hash": "`+aHash+`"}], "not_executed": true}`, token)
	c.responds(t, 200, "", "DELETE /api/keys?state=unknown", "", token)
	c.responds(t, 400, "bad_request", "DELETE /api/keys?state=in-progress", "", token)
	c.responds(t, 422, "config_refused", "POST /reload", "", token)
	c.responds(t, 200, "", "PUT /loglevel", `{"level": "debug"}`, token)
	for _, body := range []string{"", "debug", `{"level": "loud"}`, `{"level": "fatal"}`, `{}`, `{"level": "warn", "x": 1}`, strings.Repeat(" ", maxBody+1)} {
		c.responds(t, 400, "bad_request", "PUT /loglevel", body, token)
	}
	if got := c.LogLevel.Level(); got != zap.DebugLevel {
		t.Errorf("level %v", got)
	}
	c.responds(t, 404, "no_such_call", "GET /debug/pprof/", "", token)
	c.responds(t, 200, "", "POST /drain", "", token)
	if !c.Program.(*program).draining {
		t.Error("not drained")
	}

	writeToken(t, file, "another-0123456789abcdef")
	later := time.Now().Add(time.Hour) // whatever the grain of the file's times
	if err := os.Chtimes(file, later, later); err != nil {
		t.Fatal(err)
	}
	renewed := "Authorization: Bearer another-0123456789abcdef"
	for c.ask("GET /api/status", "", renewed).Code != 200 {
		time.Sleep(10 * time.Millisecond)
	}
	c.responds(t, 401, "unauthorized", "GET /api/status", "", token)
}

// A key is looked up by what its client sends, with or without a token: that changes nothing,
// and what was sent is in no response.
func TestLooksUp(t *testing.T) {
	open, err := start(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	closed, err := start(t, withToken(t, aToken))
	if err != nil {
		t.Fatal(err)
	}
	const call = "POST " + lookupPath
	closed.responds(t, 401, "unauthorized", call, `{"route": "payments", "key": "abc"}`)
	for _, c := range []*Server{open, closed} {
		token := "Authorization: Bearer " + aToken
		c.responds(t, 403, "cross_origin", call, `{"route": "payments", "key": "abc"}`, token, "Sec-Fetch-Site: same-site")
		w := c.ask(call, `{"route": "payments", "key": "abc"}`, token)
		quoted := c.ask(call, `{"route": "payments", "key": "\"abc\"", "headers": {"X-Other": "x"}}`, token)
		if w.Code != 200 || !strings.Contains(w.Body.String(), `"state":"free"`) || w.Body.String() != quoted.Body.String() {
			t.Errorf("%d %s, quoted %s", w.Code, w.Body, quoted.Body)
		}
		for _, body := range []string{"", "x", `{"key": "secret-key"}`, `{"route": "secret-route", "key": "secret-key"}`, `{"route": "payments"}`, `{"route": "payments", "key": "secret key"}`, `{"route": "payments", "key": "a", "secret-x": 1}`} {
			c.responds(t, 400, "bad_request", call, body, token)
			if w := c.ask(call, body, token); strings.Contains(w.Body.String(), "secret") {
				t.Errorf("%s: %s", body, w.Body)
			}
		}
		c.responds(t, 400, "bad_request", call+"?key=abc", `{"route": "payments", "key": "abc"}`, token)
		c.responds(t, 404, "no_such_call", "GET "+lookupPath, "", token)
	}
}

// The page can be had without the token, since it holds nothing; what it shows can't. It
// runs and loads nothing but its own files.
func TestPage(t *testing.T) {
	c, err := start(t, withToken(t, aToken))
	if err != nil {
		t.Fatal(err)
	}
	paths := []string{"/"}
	files, err := pageFiles.ReadDir("page")
	if err != nil || len(files) < 8 {
		t.Fatalf("%d files: %v", len(files), err)
	}
	for _, file := range files {
		paths = append(paths, "/"+file.Name())
	}
	for _, path := range paths {
		w := c.ask("GET "+path, "")
		text := strings.ReplaceAll(w.Body.String(), "http://www.w3.org/2000/svg", "")
		if w.Code != 200 || w.Header().Get("Content-Type") == "" || w.Header().Get("Content-Security-Policy") != pagePolicy || len(text) < 100 {
			t.Errorf("%s: %d %v", path, w.Code, w.Header())
		}
		for _, never := range []string{"://", "innerHTML", "insertAdjacent", "document.write", "eval(", " style=", "onclick=", "onload=", "localStorage", "cookie", "<style", "url("} {
			if strings.Contains(text, never) {
				t.Errorf("%s has %s", path, never)
			}
		}
		c.responds(t, 401, "unauthorized", "POST "+path, "")
		c.responds(t, 403, "cross_origin", "GET "+path, "", "Sec-Fetch-Site: cross-site")
	}
	index := c.ask("GET /", "").Body.String()
	if strings.Count(index, "<script") != 1 || !strings.Contains(index, `<script type="module" src="/page.js"></script>`) {
		t.Errorf("scripts of the page:\n%s", index)
	}
	c.responds(t, 401, "unauthorized", "GET /api/status", "")
}

// A purge whose filter is misspelt would be one of everything.
func TestRefusesWhatItDoesNotKnow(t *testing.T) {
	c, err := start(t, withToken(t, aToken))
	if err != nil {
		t.Fatal(err)
	}
	for _, query := range []string{
		"older-than=1h", "state=done", "state=", "state=unknown&state=completed", "older_than=1", "older_than=-1h", "older_than=0s",
		"limit=0", "limit=1001", "limit=x", "cursor=x", "State=unknown", "a;b", "%zz", "=x",
	} {
		for _, method := range []string{http.MethodGet, http.MethodDelete} {
			c.responds(t, 400, "bad_request", method+" /api/keys?"+query, "", "Authorization: Bearer "+aToken)
		}
	}
	for _, call := range []string{
		"GET /api/keys/x", "GET /api/keys/" + aHash + "=", "GET /api/keys/" + aHash + "?body=0", "GET /api/keys/" + aHash + "?force=1",
		"DELETE /api/keys/" + aHash + "?force=1", "POST /api/keys/resolve?force=1", "POST /drain?x=1", "GET /api/status?x", "POST /reload?x",
	} {
		c.responds(t, 400, "bad_request", call, "", "Authorization: Bearer "+aToken)
	}
	c.responds(t, 400, "bad_request", "DELETE /api/keys", "state=unknown", "Authorization: Bearer "+aToken)
	key := `{"key_hash": "` + aHash + `"}`
	for _, resolution := range []string{
		`{"keys": [` + key + `], "not_executed": true, "forced": true}`, `{"keys": [` + key + `], "keys": [` + key + `], "not_executed": true}`,
		`{"keys": [` + key + `], "not_executed": true} {}`, `{"keys": [` + key + `, ` + key + `], "not_executed": true}`,
	} {
		c.responds(t, 400, "bad_request", "POST /api/keys/resolve", resolution, "Authorization: Bearer "+aToken)
	}
}

// A response is encoded before its status is sent.
func TestWhatCannotBeEncodedIsAnError(t *testing.T) {
	c, err := start(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.Program.(*program).settings = func() {}
	c.responds(t, 500, "not_encoded", "GET /api/status", "")
}

func TestNeedsAGoodToken(t *testing.T) {
	for _, token := range []string{"", "   ", "short"} {
		if _, err := start(t, withToken(t, token)); err == nil || !strings.Contains(err.Error(), "control.token_file") || token != "" && strings.Contains(err.Error(), "short") {
			t.Errorf("token %q: %v", token, err)
		}
	}
	if _, err := start(t, func(c *Config) { c.TokenFile = "/nowhere/token" }); err == nil || !strings.Contains(err.Error(), "/nowhere/token") {
		t.Errorf("no file: %v", err)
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
		faults := tc.c.Validate()
		if got := len(faults); tc.path == "" && got > 0 || tc.path != "" && (got != 1 || faults[0].Path != tc.path) {
			t.Errorf("%+v: %v, want %q", tc.c, faults, tc.path)
		}
	}
}
