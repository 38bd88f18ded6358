package keys

import (
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// forEachEditor runs a test with each way in which Windows programs save a text. The function save
// returns the path of a new file.
func forEachEditor(t *testing.T, test func(t *testing.T, save func(text string) string)) {
	t.Parallel()
	for name, encode := range map[string]func(string) string{
		"CRLF":       func(text string) string { return text },
		"BOM":        func(text string) string { return "\ufeff" + text },
		"UTF-16":     func(text string) string { return harness.UTF16(binary.LittleEndian, "\ufeff"+text) },
		"big-endian": func(text string) string { return harness.UTF16(binary.BigEndian, "\ufeff"+text) },
	} {
		t.Run(name, func(t *testing.T) {
			test(t, func(text string) string {
				file := filepath.Join(t.TempDir(), "saved")
				harness.WriteFile(t, file, encode(strings.ReplaceAll(text, "\n", "\r\n")))
				return file
			})
		})
	}
}

func TestSavedSecrets(t *testing.T) {
	const secret, password = "a-secret-with-at-least-32-characters", "the-password-of-redis"
	forEachEditor(t, func(t *testing.T, save func(string) string) {
		up, iss := harness.NewUpstream(t, harness.Created), newIssuer(t)
		server, control := testenv.StartRedis(t), testenv.FreeAddr()
		server.Do("acl", "setuser", "proxy", "on", ">"+password, "~*", "+@all")
		store := fmt.Sprintf(`type: redis, key_prefix: "saved:", redis: {url_file: %q, username: proxy, password_file: %q}, encryption: {keys: [{id: a, key_file: %q}]}`,
			save("redis://"+server.Addr()+"\n"), save(password+"\n"), save(strings.Repeat("ab", 32)+"\n"))
		p := harness.Start(t, harness.Config{
			Store: harness.Store{YAML: store}, UpstreamURL: up.URL,
			Control: fmt.Sprintf("listen: %q, token_file: %q", control, save(harness.ControlToken+"\n")),
			Routes: fmt.Sprintf(`
  - {name: hmac, path: /hmac, identity: {jwt: {claim: sub, secret_file: %q}}}
  - {name: jwks, path: /jwks, scope_by_route: true, identity: {jwt: {claim: sub, jwks_file: %q}}}`, save(secret+"\n"), save(iss.jwks(t)+"\n")),
		})

		for target, token := range map[string]string{"/hmac": hmacToken(t, secret), "/jwks": iss.token(t, "ann")} {
			req := bearerRequest(token, harness.NewKey())
			req.Target = target
			p.SendAndReplay(t, req, 201)
		}
		up.WantExecutions(t, 2)
		controlled := harness.ControlledProxy{Proxy: p, ControlAddr: control}
		if got := len(controlled.ListKeys(t, "state=completed")); got != 2 {
			t.Errorf("got %d keys, want 2", got)
		}
	})
}

func hmacToken(t *testing.T, secret string) string {
	return signToken(t, jwt.SigningMethodHS256, []byte(secret), "", jwt.MapClaims{"sub": "ann", "exp": time.Now().Add(time.Hour).Unix()})
}

func TestBinarySecretThatBeginsLikeText(t *testing.T) {
	t.Parallel()
	secret, file := "\xff\xfe"+strings.Repeat("\x91\xd8\x07", 10), filepath.Join(t.TempDir(), "secret")
	harness.WriteFile(t, file, secret)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created,
		fmt.Sprintf("  - {name: pay, path: /, identity: {jwt: {claim: sub, secret_file: %q}}}", file))
	p.SendAndReplay(t, bearerRequest(hmacToken(t, secret), harness.NewKey()), 201)
	up.WantExecutions(t, 1)
}

func TestSecretThatEndsInBlankLine(t *testing.T) {
	forEachEditor(t, func(t *testing.T, save func(string) string) {
		secret := strings.Repeat("s", 32)
		up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created,
			fmt.Sprintf("  - {name: pay, path: /, identity: {jwt: {claim: sub, secret_file: %q}}}", save(secret+"\n\n")))
		p.SendAndReplay(t, bearerRequest(hmacToken(t, secret), harness.NewKey()), 201)
		up.WantExecutions(t, 1)
	})
}

func TestSavedCertificates(t *testing.T) {
	forEachEditor(t, func(t *testing.T, save func(string) string) {
		read := func(file string) string {
			data, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			return string(data)
		}
		first, second := harness.NewCA(t), harness.NewCA(t)
		cert, key := first.Issue("server", "server")
		p := harness.Start(t, harness.Config{
			Store: harness.MemoryStore(), UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: harness.PaymentsRoute,
			Server: fmt.Sprintf("tls: {cert_file: %q, key_file: %q, client_ca_file: %q}",
				save(read(cert)), save(read(key)), save(read(first.File)+read(second.File))),
		})

		for _, ca := range []*harness.CA{first, second} {
			pair, err := tls.LoadX509KeyPair(ca.Issue("client", "client"))
			if err != nil {
				t.Fatal(err)
			}
			// In TLS 1.2, the handshake itself fails if the client's certificate is rejected.
			if _, err := first.Handshake(p, &tls.Config{Certificates: []tls.Certificate{pair}, MaxVersion: tls.VersionTLS12}); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestSavedConfiguration(t *testing.T) {
	forEachEditor(t, func(t *testing.T, save func(string) string) {
		up := harness.NewUpstream(t, harness.Text(200, "Your order is confirmed"))
		p := harness.NewProxy(t)
		text := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `
  # The pattern is folded into one line.
  - name: orders
    path: /
    on_unknown_outcome: at-least-once
    error_if:
      - body_not_matches: "order is
          confirmed"
`}.YAML(p.Addr, p.AdminAddr)
		p.Launch("serve", "--config", save(text))
		p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 200)
		up.WantExecutions(t, 1)

		exit, stdout, stderr := harness.Run(t, "validate", save("# one\n# two\nupstream: {url: \"http://app\"}\nroutes:\n  - name: a\n    path: /pay\u00a0\n"))
		if want := ":6:11: contains the invisible character U+00A0"; exit != 2 || !strings.Contains(stdout+stderr, want) {
			t.Errorf("got exit code %d and\n%s%s\nwant 2 and %q", exit, stdout, stderr, want)
		}
	})
}
