package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// tokenFeatures returns the features that identify a client by its JWT.
func tokenFeatures() []feature {
	const baseline = "a plain route, and `golang-jwt`"
	return []feature{
		{"rs256", "New RS256 token", 300, "bytes of claims", baseline, verifyTokens(jwt.SigningMethodRS256, newRSAKey)},
		{"es256", "New ES256 token", 300, "bytes of claims", baseline, verifyTokens(jwt.SigningMethodES256, newECKey)},
	}
}

func newRSAKey() (key crypto.Signer, jwk string, err error) {
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, "", err
	}
	return private, fmt.Sprintf(`{"kty":"RSA","e":"AQAB","n":%q}`, base64.RawURLEncoding.EncodeToString(private.N.Bytes())), nil
}

func newECKey() (key crypto.Signer, jwk string, err error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, "", err
	}
	point, err := private.PublicKey.Bytes() // one byte for the format, and 32 for each coordinate
	if err != nil {
		return nil, "", err
	}
	encode := base64.RawURLEncoding.EncodeToString
	return private, fmt.Sprintf(`{"kty":"EC","crv":"P-256","x":%q,"y":%q}`, encode(point[1:33]), encode(point[33:])), nil
}

// verifyTokens gives each request its own token, so that no cache can hide the cost.
func verifyTokens(method jwt.SigningMethod, newKey func() (crypto.Signer, string, error)) func(*lab, int) (result, error) {
	return func(l *lab, size int) (result, error) {
		key, jwk, err := newKey()
		if err != nil {
			return result{}, err
		}
		file := filepath.Join(l.dir, "jwks.json")
		if err := os.WriteFile(file, []byte(`{"keys":[`+jwk+`]}`), 0o600); err != nil {
			return result{}, err
		}
		settings := fmt.Sprintf("identity: {jwt: {claim: sub, audience: shop, jwks_file: %q}}", file)
		in, err := l.serve(l.upstream(created), "type: memory", twoRoutes(settings))
		if err != nil {
			return result{}, err
		}

		post := func(path string) (token string, err error) {
			token, err = jwt.NewWithClaims(method, jwt.MapClaims{
				"sub": rand.Text(), "aud": "shop", "exp": time.Now().Add(time.Hour).Unix(), "scope": strings.Repeat("x", size),
			}).SignedString(key)
			if err != nil {
				return "", err
			}
			return token, in.post(path, "", "Authorization", "Bearer "+token)
		}
		return l.compare(30, func() error {
			_, err := post("/feature")
			return err
		}, func() error {
			token, err := post("/plain")
			return errors.Join(err, l.counted(func() error {
				_, err := jwt.Parse(token, func(*jwt.Token) (any, error) { return key.Public(), nil })
				return err
			}))
		})
	}
}
