package keys

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math/big"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"idemproxy/test/e2e/harness"
)

// These tests ask who a client is when a token says so.

// An issuer signs tokens, with a key that changes, and serves its keys as an upstream does.
type issuer struct {
	*harness.Upstream
	name string
	kid  string
	key  *ecdsa.PrivateKey
}

func newIssuer(t *testing.T) *issuer {
	t.Helper()
	i := &issuer{Upstream: harness.NewUpstream(t, nil), name: harness.Unique("https://issuer")}
	i.rotate(t)
	return i
}

// rotate replaces the key by another one.
func (i *issuer) rotate(t *testing.T) {
	t.Helper()
	var err error
	if i.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		t.Fatal(err)
	}
	i.kid = harness.Unique("kid")
	i.SetHandler(harness.Text(200, i.set(t)))
}

// set is the issuer's JWK Set.
func (i *issuer) set(t *testing.T) string {
	t.Helper()
	point, err := i.key.PublicKey.Bytes() // 4, x, y
	if err != nil {
		t.Fatal(err)
	}
	b64 := base64.RawURLEncoding.EncodeToString
	return fmt.Sprintf(`{"keys":[{"kty":"EC","crv":"P-256","use":"sig","alg":"ES256","kid":%q,"x":%q,"y":%q}]}`, i.kid, b64(point[1:33]), b64(point[33:]))
}

// token signs a token for an hour, with these claims besides.
func (i *issuer) token(t *testing.T, subject string, more ...jwt.MapClaims) string {
	t.Helper()
	claims := jwt.MapClaims{"iss": i.name, "sub": subject, "jti": harness.Unique("jti"), "exp": time.Now().Add(time.Hour).Unix()}
	for _, m := range more {
		for name, value := range m {
			claims[name] = value
		}
	}
	return signed(t, jwt.SigningMethodES256, i.key, i.kid, claims)
}

func signed(t *testing.T, method jwt.SigningMethod, key any, kid string, claims jwt.MapClaims) string {
	t.Helper()
	token := jwt.NewWithClaims(method, claims)
	if kid != "" {
		token.Header["kid"] = kid
	}
	s, err := token.SignedString(key)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// by is a request of whoever has this token.
func by(token, key string, header ...string) harness.Request {
	return harness.Request{Key: key, Body: "amount=1", Header: append([]string{"Authorization: Bearer " + token}, header...)}
}

// wantUnauthorized checks a 401 of the proxy's own.
func wantUnauthorized(t *testing.T, r *harness.Response) {
	t.Helper()
	r.WantRejected(t, 401, "invalid_token")
	if got := r.Get("WWW-Authenticate"); got != `Bearer error="invalid_token"` {
		t.Errorf("WWW-Authenticate %q", got)
	}
}

func TestATokenNamesTheClient(t *testing.T) {
	t.Parallel()
	up, id := harness.NewUpstream(t, harness.Created), newIssuer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: payments, path: /pay, identity: {jwt: {claim: sub, jwks_url: "%s/keys", issuer: %q, audience: pay}}}
  - {name: both, path: /both, identity: {headers: [X-Account], jwt: {claim: sub, jwks_url: "%s/keys"}}}
  - {name: header, path: /header, identity: {headers: [X-Account]}}
  - {name: other, path: /other}`, id.URL, id.name, id.URL)})
	pay := jwt.MapClaims{"aud": []string{"pay", "ship"}}
	k := harness.NewKey()

	// One key of two clients is two operations; a renewed token is the same client.
	first := p.Send(t, by(id.token(t, "alice", pay), k)).WantFresh(t, 201)
	p.Send(t, by(id.token(t, "alice", pay), k)).WantReplayOf(t, first)
	second := p.Send(t, by(id.token(t, "bob", pay), k)).WantFresh(t, 201)
	p.Send(t, by(id.token(t, "bob", pay), k)).WantReplayOf(t, second)
	p.Send(t, by(id.token(t, "alice", pay), k, "Connection: authorization")).WantReplayOf(t, first)
	up.WantExecutions(t, 2)
	hidden := p.Send(t, by(id.token(t, "carol", pay), k, "Connection: authorization")).WantFresh(t, 201)
	if up.Last(t).Header.Get("Authorization") == "" {
		t.Error("Connection hid the token from the service")
	}
	p.Send(t, by(id.token(t, "carol", pay), k)).WantReplayOf(t, hidden)
	up.WantExecutions(t, 3)

	// Nothing that isn't verified counts, and none of it reaches the service.
	valid := id.token(t, "alice", pay)
	parts := strings.Split(valid, ".")
	forged := base64.RawURLEncoding.EncodeToString([]byte(`{"sub":"alice","iss":"` + id.name + `","aud":"pay"}`))
	stranger := newIssuer(t)
	stranger.name, stranger.kid = id.name, id.kid
	none := signed(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, "", jwt.MapClaims{"sub": "alice", "iss": id.name, "aud": "pay"})
	for name, token := range map[string]string{
		"tampered":         parts[0] + "." + forged + "." + parts[2],
		"alg none":         none,
		"unsigned":         parts[0] + "." + parts[1] + ".",
		"another's key":    stranger.token(t, "alice", pay),
		"expired":          id.token(t, "alice", pay, jwt.MapClaims{"exp": time.Now().Add(-time.Hour).Unix()}),
		"not yet":          id.token(t, "alice", pay, jwt.MapClaims{"nbf": time.Now().Add(time.Hour).Unix()}),
		"another audience": id.token(t, "alice", jwt.MapClaims{"aud": "ship"}),
		"another issuer":   id.token(t, "alice", pay, jwt.MapClaims{"iss": "https://other"}),
		"no subject":       id.token(t, "", pay),
		"a public secret":  signed(t, jwt.SigningMethodHS256, []byte(id.set(t)), id.kid, jwt.MapClaims{"sub": "alice", "iss": id.name, "aud": "pay"}),
		"no token":         "alice",
	} {
		t.Log(name)
		wantUnauthorized(t, p.Send(t, by(token, k)))
		wantUnauthorized(t, p.Send(t, by(token, harness.NewKey())))
	}
	wantUnauthorized(t, p.Send(t, by(valid, k, "Authorization: Bearer "+valid)))
	p.Send(t, harness.Request{Key: k, Body: "amount=1"}).WantRejected(t, 400, "missing_identity")
	p.Send(t, harness.Request{Key: k, Body: "amount=1", Header: []string{"Authorization: Basic YWxpY2U6YWxpY2U="}}).WantRejected(t, 400, "missing_identity")
	up.WantExecutions(t, 3)

	// Headers and tokens count together, and are never taken for one another.
	both := func(account string) harness.Request {
		r := by(id.token(t, "alice"), k, "X-Account: "+account)
		r.Target = "/both"
		return r
	}
	p.SendAndReplay(t, both("a"), 201)
	p.SendAndReplay(t, both("b"), 201)
	p.SendAndReplay(t, harness.Request{Target: "/header", Key: k, Header: []string{"X-Account: alice"}}, 201)
	r := by("alice", harness.NewKey())
	r.Target = "/other"
	p.SendAndReplay(t, r, 201) // here nobody asks for a token

	p.AwaitMetrics(t, map[string]float64{`rejects_total{reason="invalid_token",route="payments"}`: 23})
}

// A token that is not valid is none, if the rule says so; and then it names nobody.
func TestInvalidTokensAsMissingOnes(t *testing.T) {
	t.Parallel()
	up, id := harness.NewUpstream(t, harness.Created), newIssuer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: payments, path: /pay, identity: {on_missing: anonymous, jwt: {claim: sub, jwks_url: %q, on_invalid: missing}}}
  - {name: strict, path: /strict, identity: {jwt: {claim: sub, jwks_url: %q, on_invalid: missing}}}`, id.URL, id.URL)})
	k := harness.NewKey()
	alice := p.Send(t, by(id.token(t, "alice"), k)).WantFresh(t, 201)
	anonymous := p.Send(t, harness.Request{Key: k, Body: "amount=1"}).WantFresh(t, 201)
	// Not alice; and not the other anonymous client either, whose credentials differ.
	p.Send(t, by(id.token(t, "alice", jwt.MapClaims{"exp": 1}), k)).WantRejected(t, 409, "replay_scope")
	p.Send(t, by(id.token(t, "alice"), k)).WantReplayOf(t, alice)
	p.Send(t, harness.Request{Key: k, Body: "amount=1"}).WantReplayOf(t, anonymous)
	r := by(id.token(t, "alice", jwt.MapClaims{"exp": 1}), k)
	r.Target = "/strict"
	p.Send(t, r).WantRejected(t, 400, "missing_identity")
	up.WantExecutions(t, 2)
}

func TestKeysOfTokensChange(t *testing.T) {
	t.Parallel()
	began := time.Now()
	up, id := harness.NewUpstream(t, harness.Created), newIssuer(t)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`  - {name: payments, path: /pay, identity: {jwt: {claim: sub, jwks_url: %q}}}`, id.URL)})
	k := harness.NewKey()
	first := p.Send(t, by(id.token(t, "alice"), k)).WantFresh(t, 201)
	id.rotate(t)
	p.Send(t, by(id.token(t, "alice"), k)).WantReplayOf(t, first)

	// Made-up keys don't make the proxy ask for ever.
	stranger := newIssuer(t)
	for range 30 {
		wantUnauthorized(t, p.Send(t, by(stranger.token(t, "alice"), k)))
	}
	if n := len(id.Requests()); n > max(10, 4+int(time.Since(began)/(5*time.Second))) { // a few at once, then one in 5 s
		t.Errorf("the issuer was asked %d times", n)
	}
	// The issuer is gone: its keys go on working, and nobody knows of others.
	id.SetHandler(harness.Text(500, "no"))
	last := id.token(t, "alice")
	harness.Eventually(t, "in doubt", func() bool { return p.Send(t, by(stranger.token(t, "alice"), k)).Status == 503 })
	p.Send(t, by(last, k)).WantReplayOf(t, first)
	p.Send(t, by(stranger.token(t, "alice"), k)).WantRejected(t, 503, "identity_unavailable")
	id.rotate(t)
	harness.Eventually(t, "verified by the new key", func() bool { return p.Send(t, by(id.token(t, "alice"), k)).Status == 201 })
	up.WantExecutions(t, 1)
	p.AwaitMetricAtLeast(t, `jwks_fetches_total{result="success"}`, 2)
	p.AwaitMetricAtLeast(t, `jwks_fetches_total{result="failure"}`, 1)
}

// While there are no keys nobody is taken for invalid, or for anonymous.
func TestNoKeysOfTokensYet(t *testing.T) {
	t.Parallel()
	up, id := harness.NewUpstream(t, harness.Created), newIssuer(t)
	g := harness.NewGate(t)
	set := id.set(t)
	id.SetHandler(harness.Text(500, "no"))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: payments, path: /pay, identity: {on_missing: anonymous, jwt: {claim: sub, jwks_url: %q, on_invalid: missing}}}
  - {name: other, path: /other}`, id.URL)})
	k := harness.NewKey()
	for range 3 {
		p.Send(t, by(id.token(t, "alice"), k)).WantRejected(t, 503, "identity_unavailable")
	}
	p.Send(t, harness.Request{Target: "/other", Key: k}).WantFresh(t, 201)
	up.WantExecutions(t, 1)

	// It responds slowly: who needs it waits, others don't.
	id.SetHandler(harness.Gated(g, harness.Text(200, set)))
	var waiting harness.Pending
	harness.Eventually(t, "asked again", func() bool {
		waiting = p.SendAsync(by(id.token(t, "alice"), k))
		select {
		case <-g.Arrivals:
			return true
		case got := <-waiting:
			return got.Err != nil
		}
	})
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	g.Open()
	first := waiting.Wait(t).WantFresh(t, 201)
	p.Send(t, by(id.token(t, "alice"), k)).WantReplayOf(t, first)
	up.WantExecutions(t, 3)
}

// Files of keys are read at the start, and again when they change.
func TestKeysOfTokensInFiles(t *testing.T) {
	t.Parallel()
	up, id := harness.NewUpstream(t, harness.Created), newIssuer(t)
	dir := t.TempDir()
	secret, set := filepath.Join(dir, "secret"), filepath.Join(dir, "keys.json")
	harness.WriteFile(t, secret, "first secret of at least thirty-two bytes\n")
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	n := base64.RawURLEncoding.EncodeToString(key.N.Bytes())
	e := base64.RawURLEncoding.EncodeToString(big.NewInt(int64(key.E)).Bytes())
	harness.WriteFile(t, set, fmt.Sprintf(`{"keys":[{"kty":"RSA","kid":"r1","n":%q,"e":%q}]}`, n, e))
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: fmt.Sprintf(`
  - {name: hmac, path: /hmac, identity: {jwt: {claim: account, secret_file: %q}}}
  - {name: rsa, path: /rsa, identity: {jwt: {claim: sub, jwks_file: %q}}}`, secret, set)})
	k := harness.NewKey()
	send := func(target, token string) *harness.Response {
		r := by(token, k)
		r.Target = target
		return p.Send(t, r)
	}
	hmac := func(secret string, account int) string {
		return signed(t, jwt.SigningMethodHS256, []byte(secret), "", jwt.MapClaims{"account": json.Number(strconv.Itoa(account))})
	}
	first := send("/hmac", hmac("first secret of at least thirty-two bytes", 1)).WantFresh(t, 201)
	send("/hmac", hmac("first secret of at least thirty-two bytes", 2)).WantFresh(t, 201)
	harness.WriteFile(t, secret, "second secret of at least thirty-two bytes\n")
	harness.Eventually(t, "taken up", func() bool {
		return send("/hmac", hmac("second secret of at least thirty-two bytes", 1)).Status == 201
	})
	send("/hmac", hmac("second secret of at least thirty-two bytes", 1)).WantReplayOf(t, first)
	wantUnauthorized(t, send("/hmac", hmac("first secret of at least thirty-two bytes", 1)))
	harness.WriteFile(t, secret, "short") // a half of a renewal: the last whole one stays
	send("/hmac", hmac("second secret of at least thirty-two bytes", 1)).WantReplayOf(t, first)
	up.WantExecutions(t, 2)

	claims := jwt.MapClaims{"sub": "alice"}
	r := send("/rsa", signed(t, jwt.SigningMethodRS256, key, "r1", claims)).WantFresh(t, 201)
	send("/rsa", signed(t, jwt.SigningMethodPS256, key, "r1", claims)).WantReplayOf(t, r)
	wantUnauthorized(t, send("/rsa", signed(t, jwt.SigningMethodHS256, x509.MarshalPKCS1PublicKey(&key.PublicKey), "r1", claims)))
	wantUnauthorized(t, send("/rsa", hmac("second secret of at least thirty-two bytes", 1)))
	up.WantExecutions(t, 3)
	harness.WriteFile(t, set, id.set(t))
	harness.Eventually(t, "taken up", func() bool { return send("/rsa", id.token(t, "alice")).Status == 201 })
}
