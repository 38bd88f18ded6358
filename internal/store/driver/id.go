package driver

import (
	"crypto/rand"
	"encoding/base64"
)

// An ID names an entry in a store. That of an operation has 43 characters of A-Z a-z 0-9 - _,
// the base64url form of a SHA-256 over scope and key (see Scope.ID), so that nothing a client
// sent can be read in a store. All other IDs begin with a dot.
type ID string

// A Token is the fencing token of a claim: 22 characters of A-Z a-z 0-9 - _, 128 random bits
// in base64url. Stores refuse a holder whose token is old.
type Token string

// TokenLength is the length of every Token, in bytes.
const TokenLength = 22

// NewToken returns a Token that nobody has had before.
func NewToken() Token {
	var b [16]byte
	rand.Read(b[:]) // never fails: crypto/rand ends the program if the system has no randomness
	return Token(base64.RawURLEncoding.EncodeToString(b[:]))
}
