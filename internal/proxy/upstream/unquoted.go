package upstream

import (
	"errors"
	"net/url"
	"strings"
)

// RedactError returns an error for the log: the text of err up to its first quotation mark. net/http
// quotes there what it read, and that may be a secret.
func RedactError(err error) error {
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err // it begins with the URL
	}
	text, _, _ := strings.Cut(err.Error(), `"`)
	return unquoted{strings.TrimRight(text, " :=(["), err}
}

type unquoted struct {
	text string
	err  error
}

// Error implements error.
func (u unquoted) Error() string { return u.text }

// Unwrap is for errors.Is.
func (u unquoted) Unwrap() error { return u.err }
