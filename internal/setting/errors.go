// Package setting provides the types and helpers that configuration sections share: validation
// errors, sizes, secrets, and TLS files.
package setting

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
)

// An Error is a validation error in one setting. Each package checks its own section in a
// side-effect-free Validate method, and package config adds the file, line, and column.
type Error struct {
	// Path is the YAML path of the setting, relative to the section being validated. Examples are
	// "lease", "redis.url", and "routes[2].path".
	Path string
	// Message describes the problem and how to fix it. It must not contain secrets.
	Message string
}

// Errors is a list of validation errors. The zero value is ready to use.
type Errors []Error

// Add appends an error at path.
func (errs *Errors) Add(path, format string, args ...any) {
	*errs = append(*errs, Error{path, fmt.Sprintf(format, args...)})
}

// Require appends an error at path if ok is false. Use it for a plain condition, such as n > 0.
// If the condition would need a negation or an "or", state the bad case in an if statement and
// call Add.
func (errs *Errors) Require(ok bool, path, format string, args ...any) {
	if !ok {
		errs.Add(path, format, args...)
	}
}

// RequireOneSource adds an error if the secret at path is set together with its file, whose path
// has the suffix _file.
func (errs *Errors) RequireOneSource(path string, secret Secret, file string) {
	if secret != "" && file != "" {
		errs.Add(path+"_file", "conflicts with %s; set only one of them", path)
	}
}

// RequireKeyPair adds an error if only one of tls.cert_file and tls.key_file is set.
func (errs *Errors) RequireKeyPair(certFile, keyFile string) {
	if certFile != "" && keyFile == "" {
		errs.Add("tls.cert_file", "requires tls.key_file")
	}
	if keyFile != "" && certFile == "" {
		errs.Add("tls.key_file", "requires tls.cert_file")
	}
}

// Nest appends the errors of a subsection, prefixing their paths with path.
func (errs *Errors) Nest(path string, section []Error) {
	for _, s := range section {
		*errs = append(*errs, Error{path + "." + s.Path, s.Message})
	}
}

// Err returns the list as a single-line error, or nil if it is empty.
func (errs Errors) Err() error {
	var lines []string
	for _, e := range errs {
		lines = append(lines, e.Path+": "+e.Message)
	}
	if len(lines) == 0 {
		return nil
	}
	return errors.New(strings.Join(lines, "; "))
}

// RequireListenAddress adds an error at path unless address is a valid host:port to listen on. The
// error message includes the given example. RequireListenAddress returns the host and reports
// whether the address is valid.
func (errs *Errors) RequireListenAddress(path, address, example string) (host string, ok bool) {
	host, port, err := net.SplitHostPort(address)
	if err == nil {
		_, err = net.DefaultResolver.LookupPort(context.Background(), "tcp", port)
	}
	ok = err == nil && port != "" && host != "*"
	errs.Require(ok, path, "must be an address, such as %s", example)
	return host, ok
}
