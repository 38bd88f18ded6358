// Package setting provides the types that configuration sections share: validation errors, sizes and secrets.
package setting

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
)

// A Error is one thing that is wrong with a configuration. Each package checks its own
// part with a pure Validate method; internal/config adds file, line and column.
type Error struct {
	// Path leads to the field from where the checking package stands, in the
	// configuration's names: "lease", "redis.url", "routes[2].path".
	Path string
	// Message says what is wrong and what would be right, without the value of a secret.
	Message string
}

// Errors collects what is wrong.
type Errors []Error

// Add adds a fault at path.
func (f *Errors) Add(path, format string, args ...any) {
	*f = append(*f, Error{path, fmt.Sprintf(format, args...)})
}

// Require adds a fault at path unless ok.
func (f *Errors) Require(ok bool, path, format string, args ...any) {
	if !ok {
		f.Add(path, format, args...)
	}
}

// Nest adds the faults of a section that stands at path.
func (f *Errors) Nest(path string, section []Error) {
	for _, s := range section {
		*f = append(*f, Error{path + "." + s.Path, s.Message})
	}
}

// Err is all faults in one line, or nil.
func (f Errors) Err() error {
	var lines []string
	for _, fault := range f {
		lines = append(lines, fault.Path+": "+fault.Message)
	}
	if len(lines) == 0 {
		return nil
	}
	return errors.New(strings.Join(lines, "; "))
}

// RequireListenAddress adds an error at path unless address is a host:port to listen on. It returns the host,
// and whether the address is valid. The error suggests example.
func (f *Errors) RequireListenAddress(path, address, example string) (host string, ok bool) {
	host, port, err := net.SplitHostPort(address)
	if err == nil {
		_, err = net.DefaultResolver.LookupPort(context.Background(), "tcp", port)
	}
	ok = err == nil && port != "" && host != "*"
	f.Require(ok, path, "must be an address, such as %s", example)
	return host, ok
}
