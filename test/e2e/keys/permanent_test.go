package keys

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"idemproxy/test/e2e/harness"
)

// This file tests identities that are declared permanent, but are not.

func forEachPermanentIdentity(t *testing.T, test func(*testing.T, *harness.Upstream, *harness.Proxy)) {
	t.Parallel()
	for name, settings := range map[string]string{
		"identity_header": "identity_header: Authorization, identity: {permanent: true}",
		"identity.from":   "identity: {from: [{header: Authorization}], permanent: true}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, "  - {name: payments, path: /pay, "+settings+"}")
			test(t, up, p)
		})
	}
}

func authorized(key, credentials string) harness.Request {
	return harness.Request{Key: key, Header: []string{"Authorization: " + credentials}}
}

func TestSignatureIsNoPermanentIdentity(t *testing.T) {
	forEachPermanentIdentity(t, func(t *testing.T, up *harness.Upstream, p *harness.Proxy) {
		for _, format := range []string{
			"AWS4-HMAC-SHA256 Credential=AKID/20261230/us-east-1/execute-api/aws4_request, SignedHeaders=host, Signature=%s",
			"AWS AKID:%s",
			`OAuth oauth_consumer_key="ann", oauth_nonce="1", oauth_signature="%s"`,
			`digest username="ann", nc=00000001, response="%s"`,
			`Hawk id="ann", ts="1", mac="%s"`,
			"NTLM TlRMTVNTUAAB%s",
			"Negotiate YIIC%s",
		} {
			req := authorized(harness.NewKey(), fmt.Sprintf(format, harness.Unique("signature")))
			p.Send(t, req).WantRejected(t, 400, "invalid_identity")
		}
		up.WantExecutions(t, 0)
		p.AwaitLog(t, `"level":"warn"`, "is a signature", "replay_scope_headers")

		for _, scheme := range []string{"Bearer ", "Basic ", "OAuth ", "Hawk "} {
			p.SendAndReplay(t, authorized(harness.NewKey(), scheme+harness.Unique("token")), 201)
		}
		up.WantExecutions(t, 4)
	})
}

func TestExpiringTokenAsPermanentIdentityWarnsOnce(t *testing.T) {
	forEachPermanentIdentity(t, func(t *testing.T, up *harness.Upstream, p *harness.Proxy) {
		const warning = "a permanent identity is a token that expires"
		pay := func(claims jwt.MapClaims) {
			token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte("secret"))
			if err != nil {
				t.Fatal(err)
			}
			p.SendAndReplay(t, authorized(harness.NewKey(), "Bearer "+token), 201)
		}
		pay(jwt.MapClaims{"sub": "ann"})
		p.AwaitLog(t, `"outcome":"replayed"`)
		if strings.Contains(p.Log.String(), warning) {
			t.Error("got a warning about a token that never expires")
		}
		pay(jwt.MapClaims{"sub": "ann", "exp": time.Now().Add(time.Hour).Unix()})
		p.Stop()
		if got := strings.Count(p.Log.String(), warning); got != 1 {
			t.Errorf("got %d warnings, want 1", got)
		}
		up.WantExecutions(t, 2)
	})
}
