package bearer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/MicahParks/jwkset"
	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"

	"idemproxy/internal/proxy/livefile"
)

// A keySet finds the key of a token.
type keySet struct{ find jwt.Keyfunc }

// A keySource has the keys that verify tokens.
type keySource interface {
	// current returns the keys. It fails when there are none to be had.
	current(ctx context.Context) (*keySet, error)
	// newer is asked when a token needs a key that is not in had. It returns had itself if
	// there are no others, and fails when nobody knows whether there are.
	newer(ctx context.Context, had *keySet) (*keySet, error)
}

// fileKeys are keys in a file.
type fileKeys struct{ keys *livefile.Value[*keySet] }

// newFileKeys loads a file that a setting names.
func newFileKeys(setting, file string, load func(file string) (*keySet, error), report livefile.Reporter) (keySource, error) {
	keys, err := livefile.New(report, func() (*keySet, error) { return load(file) }, file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", setting, err)
	}
	return fileKeys{keys}, nil
}

func (f fileKeys) current(context.Context) (*keySet, error) { return f.keys.Get(), nil }

func (f fileKeys) newer(context.Context, *keySet) (*keySet, error) { return f.keys.Get(), nil }

// minSecret is the least number of bytes that RFC 7518, 3.2 allows for HS256. Whoever has a
// token can guess shorter ones.
const minSecret = 32

func loadSecret(file string) (*keySet, error) {
	secret, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	secret = bytes.TrimSuffix(bytes.TrimSuffix(secret, []byte("\n")), []byte("\r"))
	if len(secret) < minSecret {
		return nil, fmt.Errorf("%s holds %d bytes, and the secret of an HMAC needs %d (RFC 7518, 3.2)", file, len(secret), minSecret)
	}
	return &keySet{func(*jwt.Token) (any, error) { return secret, nil }}, nil
}

func loadJWKS(file string) (*keySet, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	keys, err := parseJWKS(text)
	if err != nil {
		return nil, fmt.Errorf("%s %w", file, err)
	}
	return keys, nil
}

// parseJWKS reads a JWK Set. It leaves out what is broken or of an unknown kind (RFC 7517, 5),
// what is not for signatures, and secrets: what is published proves nothing.
func parseJWKS(text []byte) (*keySet, error) {
	var set jwkset.JWKSMarshal
	if err := json.Unmarshal(text, &set); err != nil {
		return nil, errors.New("is no JWK Set (RFC 7517)") // the decoder's error may repeat a key
	}
	var usable []jwkset.JWK
	for _, key := range set.Keys {
		if key.KTY == jwkset.KtyOct || key.USE != "" && key.USE != jwkset.UseSig {
			continue
		}
		if jwk, err := jwkset.NewJWKFromMarshal(key, jwkset.JWKMarshalOptions{}, jwkset.JWKValidateOptions{}); err == nil {
			usable = append(usable, jwk)
		}
	}
	if len(usable) == 0 {
		return nil, errors.New("has no public key to verify signatures with")
	}
	store := jwkset.NewMemoryStorage()
	if err := store.KeyReplaceAll(context.Background(), usable); err != nil {
		return nil, err
	}
	keys, err := keyfunc.New(keyfunc.Options{Storage: store})
	if err != nil {
		return nil, err
	}
	return &keySet{keys.Keyfunc}, nil
}
