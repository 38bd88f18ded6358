package validation_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"go.uber.org/zap"

	"idemproxy/internal/config"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/bearer"
	"idemproxy/internal/proxy/validation"
)

const jwtSecret = "0123456789abcdef0123456789abcdef"

// TestDigestsNeverChange pins every input of a key ID and of a fingerprint, from the configuration
// file and the request to the digest. If one changed, a retry across that upgrade would run twice,
// or be rejected as another request.
func TestDigestsNeverChange(t *testing.T) {
	secretFile := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secretFile, []byte(jwtSecret), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("SECRET_FILE", secretFile)
	text, err := os.ReadFile("testdata/digests.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, paragraph := range strings.Split(strings.TrimSpace(string(text)), "\n\n")[1:] {
		lines := strings.Split(paragraph, "\n")
		route, request, want := lines[0], lines[1:len(lines)-1], lines[len(lines)-1]
		if got := digests(t, route, request); got != want {
			t.Errorf("%s\ngot:\n%s", paragraph, got)
		}
	}
}

// digests returns the last line of a paragraph of digests.txt.
func digests(t *testing.T, route string, request []string) string {
	t.Helper()
	cfg, err := config.Load(config.Sources{Text: "routes: [" + route + "]"})
	if err != nil {
		t.Fatalf("%s: %v", route, err)
	}
	tokens, err := bearer.New(cfg.Routes, nil, nil, metrics.New("test", metrics.Labels{}), zap.NewNop())
	if err != nil {
		t.Fatalf("%s: %v", route, err)
	}
	rule := &cfg.Routes[0]
	r, body := parseRequest(t, request)
	result, rej := validation.New(rule, tokens.For(rule).Verify, nil).Validate(r, true,
		func() ([]byte, *rejection.Rejection) { return body, nil })
	op := result.Operation
	if rej != nil || op.ID == "" {
		t.Fatalf("%s: %q is not guarded: %v", route, request, rej)
	}
	line := fmt.Sprintf("= id %.12s, fingerprint %.6x, replay scope %.6x", op.ID, op.Fingerprint, op.ReplayScope)
	if op.BodySum != 0 {
		line += fmt.Sprintf(", body sum %x", op.BodySum)
	}
	if op.QuotaID != "" {
		line += fmt.Sprintf(", quota %.18s", op.QuotaID)
	}
	return line
}

var claimsPattern = regexp.MustCompile(`JWT\((.*)\)`)

// parseRequest parses a request in the format of digests.txt.
func parseRequest(t *testing.T, lines []string) (*http.Request, []byte) {
	t.Helper()
	head, body := lines[0]+" HTTP/1.1\r\n", []byte{}
	for _, line := range lines[1:] {
		if content, isBody := strings.CutPrefix(line, "| "); isBody {
			body = []byte(strings.NewReplacer(`\r\n`, "\r\n", "BOM", "\ufeff").Replace(content))
			continue
		}
		head += claimsPattern.ReplaceAllStringFunc(line, func(call string) string { return signToken(t, call) }) + "\r\n"
	}
	r, err := http.ReadRequest(bufio.NewReader(strings.NewReader(head + "\r\n")))
	if err != nil {
		t.Fatalf("%q: %v", lines, err)
	}
	if r.Header.Get("Content-Encoding") == "gzip" {
		var compressed bytes.Buffer
		w, _ := gzip.NewWriterLevel(&compressed, gzip.NoCompression) // the same in every version of Go
		_, _ = w.Write(body)
		_ = w.Close()
		body = compressed.Bytes()
	}
	return r, body
}

// signToken returns the token for a call of the form JWT(CLAIMS).
func signToken(t *testing.T, call string) string {
	t.Helper()
	token := jwt.New(jwt.SigningMethodHS256)
	claims := claimsPattern.FindStringSubmatch(call)[1]
	signed := token.EncodeSegment([]byte(`{"alg":"HS256"}`)) + "." + token.EncodeSegment([]byte(`{"exp":9999999999,`+claims+`}`))
	signature, err := token.Method.Sign(signed, []byte(jwtSecret))
	if err != nil {
		t.Fatal(err)
	}
	return signed + "." + token.EncodeSegment(signature)
}
