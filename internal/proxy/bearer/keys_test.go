package bearer

import (
	"crypto"
	"encoding/base64"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"idemproxy/internal/dedup/policy"
)

// jwkWith returns the JWK of a public key, with more members in front of its own.
func jwkWith(t *testing.T, kid string, key crypto.Signer, members string) string {
	t.Helper()
	set := jwks(t, map[string]crypto.Signer{kid: key})
	return "{" + members + strings.TrimSuffix(strings.TrimPrefix(set, `{"keys":[{`), "]}")
}

func TestKeySelection(t *testing.T) {
	k := testKeys()
	ec, other, rsa := jwkWith(t, "a", k.ec, ""), jwkWith(t, "a", k.other, ""), jwkWith(t, "a", k.rsa, "")
	rs256 := jwkWith(t, "a", k.rsa, `"alg":"RS256",`)
	ps256 := jwkWith(t, "a", k.rsa, `"alg":"PS256",`)
	manyUses := jwkWith(t, "a", k.ec, `"use":"sig","key_ops":["verify","encrypt"],`)
	forEncryption := jwkWith(t, "a", k.other, `"use":"enc",`)
	symmetric := `{"kty":"oct","kid":"a","alg":"HS256","k":"` +
		base64.RawURLEncoding.EncodeToString([]byte(testSecret)) + `"}`
	capitalized := strings.NewReplacer(`"kty"`, `"Kty"`, `"kid"`, `"Kid"`, `"alg"`, `"Alg"`).Replace(rs256)

	for name, tc := range map[string]struct {
		keys   []string
		method string
		signer any
		kid    any // nil for none
		valid  bool
	}{
		"first key with an ID":         {[]string{ec, other}, "ES256", k.ec, "a", true},
		"second key with that ID":      {[]string{ec, other}, "ES256", k.other, "a", true},
		"second key, of another type":  {[]string{ec, rsa}, "RS256", k.rsa, "a", true},
		"second key, by its algorithm": {[]string{rs256, ps256}, "PS256", k.rsa, "a", true},
		"neither key with that ID":     {[]string{ec, rsa}, "ES256", k.other, "a", false},
		"key with another ID":          {[]string{ec, jwkWith(t, "b", k.other, "")}, "ES256", k.other, "a", false},
		"key for encryption":           {[]string{ec, forEncryption}, "ES256", k.other, "a", false},
		"ID that is not a string":      {[]string{jwkWith(t, "", k.ec, "")}, "ES256", k.ec, []int{1}, false},

		"the key's algorithm":            {[]string{rs256}, "RS256", k.rsa, "a", true},
		"another algorithm":              {[]string{rs256}, "PS256", k.rsa, "a", false},
		"another algorithm, without ID":  {[]string{rs256}, "RS512", k.rsa, nil, false},
		"another algorithm, shared ID":   {[]string{ec, rs256, other}, "PS256", k.rsa, "a", false},
		"symmetric key":                  {[]string{symmetric, ec}, "HS256", []byte(testSecret), "a", false},
		"symmetric key, without ID":      {[]string{symmetric, ec}, "HS256", []byte(testSecret), nil, false},
		"key_ops beyond the use":         {[]string{manyUses}, "ES256", k.ec, "a", true},
		"capitalized members":            {[]string{capitalized}, "RS256", k.rsa, "a", true},
		"capitalized, another algorithm": {[]string{capitalized}, "PS256", k.rsa, "a", false},
	} {
		t.Run(name, func(t *testing.T) {
			set := `{"keys":[` + strings.Join(tc.keys, ",") + `]}`
			v := verifier(t, policy.JWT{JWKSFile: secretFile(t, set)})
			header := map[string]any{}
			if tc.kid != nil {
				header["kid"] = tc.kid
			}
			token := signToken(t, jwt.GetSigningMethod(tc.method), tc.signer, jwt.MapClaims{"sub": "alice"}, header)

			want := "invalid_token"
			if tc.valid {
				want = "|alice"
			}
			if got := verify(v, "Bearer "+token); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestFindingKeyAllocatesNothing(t *testing.T) {
	k := testKeys()
	keys, err := parseJWKS([]byte(jwks(t, map[string]crypto.Signer{"rsa": k.rsa, "ec": k.ec})))
	if err != nil {
		t.Fatal(err)
	}
	token := jwt.New(jwt.SigningMethodES256)
	token.Header["kid"] = "ec"

	allocations := testing.AllocsPerRun(10, func() {
		if _, err := keys.find(token); err != nil {
			t.Error(err)
		}
	})
	if allocations > 0 {
		t.Errorf("%v allocations, want none", allocations)
	}
}
