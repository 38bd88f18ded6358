package setting

import (
	"fmt"
	"io"
	"strings"
)

// A Secret is a string that is redacted when formatted, logged, or marshaled: it prints as [hidden]
// unless it is empty. Use Reveal to get its value.
type Secret string

// hiddenSecret is printed in place of a non-empty Secret.
const hiddenSecret = "[hidden]"

// Reveal returns the unredacted value.
func (s Secret) Reveal() string { return string(s) }

// OrFile returns s if path is empty. Otherwise, it reads the secret from that file, stripping
// trailing newlines.
func (s Secret) OrFile(path string) (Secret, error) {
	if path == "" {
		return s, nil
	}
	text, err := ReadText(path)
	return Secret(strings.TrimRight(string(text), "\r\n")), err
}

// String returns "[hidden]", or "" if s is empty.
func (s Secret) String() string {
	if s == "" {
		return ""
	}
	return hiddenSecret
}

// Format implements fmt.Formatter so that every verb, including %x and %d, prints the redacted
// value.
func (s Secret) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, s.String()) }

// MarshalText returns the redacted value, for JSON and YAML too. It never fails.
func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }
