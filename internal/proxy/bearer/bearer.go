// Package bearer finds out who sends a request, by its bearer token: a JWT (RFC 7519).
package bearer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/MicahParks/jwkset"
	"github.com/golang-jwt/jwt/v5"
	"go.uber.org/zap"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/livefile"
)

const (
	leeway   = 30 * time.Second // in exp and nbf, for clocks that differ
	maxToken = 16 << 10         // bytes; all of it is decoded before its signature is checked
)

// Verifiers verify the tokens of all routes. Equal settings share a Verifier, and equal
// URLs their keys.
type Verifiers struct {
	bySettings map[policy.JWT]*Verifier
	remote     map[string]*remoteKeys // by URL
}

// New makes the verifiers of these rules. It reads files of keys, and connects to nothing.
// Keys that before has fetched are kept; before may be nil.
func New(rules []policy.Rule, before *Verifiers, m *metrics.Metrics, log *zap.Logger) (*Verifiers, error) {
	vs := &Verifiers{bySettings: map[policy.JWT]*Verifier{}, remote: map[string]*remoteKeys{}}
	report := livefile.LogAndCount(log, m.FileReloadFailed)
	for _, rule := range rules {
		settings := rule.Identity.JWT
		if vs.bySettings[settings] != nil || rule.Mode == policy.ModeOff {
			continue
		}
		v := &Verifier{settings: settings, parser: newParser(settings)}
		var err error
		switch at := string(settings.JWKSURL); {
		case settings.Claim == "":
		case settings.SecretFile != "":
			v.keys, err = newFileKeys("secret_file", settings.SecretFile, loadSecret, report)
		case settings.JWKSFile != "":
			v.keys, err = newFileKeys("jwks_file", settings.JWKSFile, loadJWKS, report)
		default:
			if before != nil && vs.remote[at] == nil {
				vs.remote[at] = before.remote[at]
			}
			if vs.remote[at] == nil {
				vs.remote[at] = newRemoteKeys(at, m, log)
			}
			v.keys = vs.remote[at]
		}
		if err != nil {
			return nil, fmt.Errorf("route %s: identity.jwt.%w", rule.Name, err)
		}
		vs.bySettings[settings] = v
	}
	return vs, nil
}

// For returns the verifier of a rule; nil if its mode is off.
func (vs *Verifiers) For(rule *policy.Rule) *Verifier { return vs.bySettings[rule.Identity.JWT] }

// Fetch begins to fetch keys from their URLs, so that the first token need not wait.
func (vs *Verifiers) Fetch() {
	for _, keys := range vs.remote {
		keys.prefetch()
	}
}

// A Verifier verifies tokens as one identity.jwt says.
type Verifier struct {
	settings policy.JWT
	keys     keySource
	parser   *jwt.Parser
}

// newParser takes the algorithms from the kind of keys, never from the token: otherwise a
// public key would pass as the secret of an HMAC. A token without exp is valid.
func newParser(settings policy.JWT) *jwt.Parser {
	methods := []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}
	if settings.SecretFile != "" {
		methods = []string{"HS256", "HS384", "HS512"}
	}
	options := []jwt.ParserOption{
		jwt.WithValidMethods(methods), jwt.WithLeeway(leeway), jwt.WithStrictDecoding(),
		jwt.WithJSONNumber(), // or 9007199254740993 and …992 would be one client
	}
	if settings.Issuer != "" {
		options = append(options, jwt.WithIssuer(settings.Issuer))
	}
	if settings.Audience != "" {
		options = append(options, jwt.WithAudience(settings.Audience))
	}
	return jwt.NewParser(options...)
}

// An invalidToken says what is wrong with a token. The errors of the libraries repeat parts
// of it, so they are not used.
type invalidToken string

// Error implements error.
func (e invalidToken) Error() string { return "the bearer token " + string(e) }

// Verify returns whom the token of a request names. It is nil without a token, and where the
// settings want none. Verify waits for keys if there are none yet.
func (v *Verifier) Verify(r *http.Request) (*policy.Subject, *policy.Rejection) {
	if v.settings.Claim == "" {
		return nil, nil
	}
	subject, err := v.subject(r.Context(), r.Header["Authorization"])
	invalid, isInvalid := errors.AsType[invalidToken](err)
	switch {
	case err == nil:
		return subject, nil
	case !isInvalid:
		return nil, &policy.Rejection{Reason: policy.ReasonIdentityUnavailable, Err: err, RetryAfter: time.Second, Detail: "The keys that verify clients' tokens can't be had; nothing was sent on. Retry with the same key."}
	case v.settings.OnInvalid == policy.InvalidMissing:
		return nil, nil
	default:
		return nil, &policy.Rejection{Reason: policy.ReasonInvalidToken, Err: invalid, Detail: "The bearer token " + string(invalid) + "; nothing was sent on."}
	}
}

// subject fails with an invalidToken, or with what kept the keys away.
func (v *Verifier) subject(ctx context.Context, authorization []string) (*policy.Subject, error) {
	token, err := tokenIn(authorization)
	if token == "" || err != nil {
		return nil, err
	}
	claims, err := v.claims(ctx, token)
	if err != nil {
		return nil, err
	}
	issuer, err := claims.GetIssuer()
	if err != nil {
		return nil, invalidToken("has an iss that is no string")
	}
	subject := &policy.Subject{Issuer: issuer, Claim: v.settings.Claim}
	switch value := claims[v.settings.Claim].(type) {
	case string:
		subject.Value = value
	case json.Number:
		subject.Value = value.String()
	}
	if subject.Value == "" {
		return nil, invalidToken("has no string or number as its claim " + v.settings.Claim)
	}
	return subject, nil
}

// tokenIn returns the bearer token (RFC 6750, 2.1) among the Authorization headers; "" if
// there are none, or credentials of another kind.
func tokenIn(authorization []string) (string, error) {
	if len(authorization) == 0 {
		return "", nil
	}
	if len(authorization) > 1 {
		return "", invalidToken("stands beside other credentials")
	}
	scheme, token, _ := strings.Cut(authorization[0], " ")
	token = strings.TrimLeft(token, " ")
	switch {
	case !strings.EqualFold(scheme, "Bearer"):
		return "", nil
	case token == "":
		return "", invalidToken("is empty")
	case len(token) > maxToken:
		return "", invalidToken("is too long")
	}
	return token, nil
}

// claims returns the claims of a valid token.
func (v *Verifier) claims(ctx context.Context, token string) (jwt.MapClaims, error) {
	keys, err := v.keys.current(ctx)
	if err != nil {
		return nil, err
	}
	claims, otherKey, err := v.parse(token, keys)
	if otherKey {
		newer, unknown := v.keys.newer(ctx, keys)
		if unknown != nil {
			return nil, unknown
		}
		if newer != keys {
			claims, _, err = v.parse(token, newer)
		}
	}
	if err != nil {
		return nil, reason(err)
	}
	return claims, nil
}

// parse verifies a token. otherKey reports that a key which is not among these may have
// signed it.
func (v *Verifier) parse(token string, keys *keySet) (_ jwt.MapClaims, otherKey bool, _ error) {
	claims, hasKID := jwt.MapClaims{}, true
	_, err := v.parser.ParseWithClaims(token, claims, func(t *jwt.Token) (any, error) {
		if _, ok := t.Header["crit"]; ok {
			return nil, errors.New("crit names extensions, and we know none (RFC 7515, 4.1.11)")
		}
		_, hasKID = t.Header[jwkset.HeaderKID]
		return keys.find(t)
	})
	return claims, errors.Is(err, jwkset.ErrKeyNotFound) || !hasKID && !errors.Is(err, jwt.ErrTokenInvalidClaims) && err != nil, err
}

func reason(err error) invalidToken {
	switch {
	case errors.Is(err, jwt.ErrTokenMalformed):
		return "is malformed"
	case errors.Is(err, jwt.ErrTokenExpired):
		return "has expired"
	case errors.Is(err, jwt.ErrTokenNotValidYet):
		return "is not valid yet"
	case errors.Is(err, jwt.ErrTokenInvalidIssuer):
		return "comes from another issuer"
	case errors.Is(err, jwt.ErrTokenInvalidAudience):
		return "is for another audience"
	default:
		return "can't be verified"
	}
}
