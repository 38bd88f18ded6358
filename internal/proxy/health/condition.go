package health

import (
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"syscall"
	"time"

	"idemproxy/internal/store/driver"
)

// A Condition is a reason why requests currently fail or wait, or why the active configuration differs
// from the file.
type Condition struct {
	Code   string    `json:"code"` // draining, store, upstream, paused, overloaded or config_rejected
	Since  time.Time `json:"since"`
	Detail string    `json:"detail"`           // human-readable; contains no secrets or addresses
	Errors []string  `json:"errors,omitempty"` // validation errors of a rejected configuration
}

// knownStoreErrors are what errors of Redis and PostgreSQL contain, and what that means.
var knownStoreErrors = []struct{ text, means string }{
	{"WRONGPASS", "the store refuses the login"},
	{"NOAUTH", "the store refuses the login"},
	{"SQLSTATE 28", "the store refuses the login"},
	{"NOPERM", "the store's user may not do what is needed"},
	{"SQLSTATE 42501", "the store's user may not do what is needed"},
	{"READONLY", "the store takes no writes"},
	{"SQLSTATE 25006", "the store takes no writes"},
	{"LOADING", "the store is still starting"},
	{"SQLSTATE 57P03", "the store is still starting"},
}

// describeStoreError says in a few words why the store can't be used. The error itself is for the log: it
// has addresses, and words of servers.
func describeStoreError(err error) string {
	if errors.Is(err, driver.ErrFull) {
		return "the store is full"
	}
	if errors.Is(err, driver.ErrUnsafe) {
		return "the store may lose claims; the proxy's log says why"
	}
	for _, reply := range knownStoreErrors {
		if strings.Contains(err.Error(), reply.text) {
			return reply.means
		}
	}
	if why := describeNetworkError(err); why != "" {
		return "the store can't be reached: " + why
	}
	return "the store can't be used; the proxy's log says why"
}

// describeNetworkError says in a few words why a server can't be reached, if the error tells.
func describeNetworkError(err error) string {
	if _, ok := errors.AsType[*net.DNSError](err); ok {
		return "its host name is not found"
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "its certificate is not trusted"
	}
	if number, ok := errors.AsType[syscall.Errno](err); ok {
		return number.Error()
	}
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return "no response in time"
	}
	return ""
}
