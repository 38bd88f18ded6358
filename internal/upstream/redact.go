package upstream

import (
	"errors"
	"net/url"
	"strings"
)

// RedactError returns an error that wraps err and is safe to log. Its message is cut at the first
// quotation mark, because net/http quotes the bytes it read, which may contain secrets.
// TestNetHTTPQuotesWhatItReceived checks that.
func RedactError(err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		err = urlErr.Err // a url.Error's message begins with the URL
	}
	text, _, _ := strings.Cut(err.Error(), `"`)
	return redactedError{strings.TrimRight(text, " :=(["), err}
}

type redactedError struct {
	text string
	err  error
}

// Error implements error.
func (e redactedError) Error() string { return e.text }

// Unwrap returns the original error.
func (e redactedError) Unwrap() error { return e.err }
