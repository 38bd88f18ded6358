package keys

import (
	"bytes"
	"crypto/rand"
	"crypto/sha1"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"math/big"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// certificate returns a certificate for the issuer's key, in DER.
func (i *issuer) certificate(t *testing.T, serial []byte) []byte {
	t.Helper()
	template := &x509.Certificate{SerialNumber: new(big.Int).SetBytes(serial)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, i.key.Public(), i.key)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

func TestCertificateFieldsOfJWKAreIgnored(t *testing.T) {
	t.Parallel()
	const serial, negativeSerial = "\x7fserial", "\x80serial"
	x5c := func(der []byte) string { return fmt.Sprintf(`"x5c":[%q]`, base64.StdEncoding.EncodeToString(der)) }
	for name, fields := range map[string]func(der []byte) string{
		"thumbprint in hex": func(der []byte) string {
			return fmt.Sprintf(`%s,"x5t":%q`, x5c(der), base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, "%X", sha1.Sum(der))))
		},
		"negative serial number": func(der []byte) string {
			return x5c(bytes.Replace(der, []byte(serial), []byte(negativeSerial), 1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			iss := newIssuer(t)
			jwks := strings.Replace(iss.jwks(t), `"kty"`, fields(iss.certificate(t, []byte(serial)))+`,"kty"`, 1)
			iss.SetHandler(harness.Text(200, jwks))
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created,
				fmt.Sprintf("  - {name: pay, path: /, identity: {jwt: {claim: sub, jwks_url: %q}}}", iss.URL+"/keys"))

			p.SendAndReplay(t, bearerRequest(iss.token(t, "ann"), harness.NewKey()), 201)
			other := newIssuer(t)
			other.kid = iss.kid
			wantUnauthorized(t, p.Send(t, bearerRequest(other.token(t, "ann"), harness.NewKey())))
			up.WantExecutions(t, 1)
		})
	}
}
