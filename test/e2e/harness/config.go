package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// Config is the configuration of a proxy under test. The fields named after configuration sections
// hold additional settings in YAML flow style, such as "drain_delay: 1s, idle_timeout: 1s".
type Config struct {
	Store       Store
	UpstreamURL string
	Routes      string // YAML list

	Server, Admin, Control, Upstream, Limits, Log, Tracing string
	Defaults                                               string

	OutageTimeout string   // server.outage_timeout; empty for the default
	SkipReadyWait bool     // wait only for /healthz, not for /readyz
	Env           []string // additional environment variables
	Binary        string   // defaults to Suite.Binary
}

var sharedType = regexp.MustCompile(`type: (redis|postgres)`)

// YAML returns the configuration file for a proxy with the given listen addresses. It supplies the
// store settings that the proxy requires, if s.Store lacks them.
func (s Config) YAML(addr, admin string) string {
	more := func(section string) string {
		if section == "" {
			return ""
		}
		return ", " + section
	}
	if !strings.Contains(s.Server, "shutdown_grace") {
		s.Server = strings.TrimPrefix(s.Server+", shutdown_grace: 5s", ", ")
	}
	if s.OutageTimeout != "" {
		s.Server += ", outage_timeout: " + s.OutageTimeout
	}

	if s.Store.YAML == "" {
		s.Store.YAML = MemoryStore().YAML
	}
	if sharedType.MatchString(s.Store.YAML) && !strings.Contains(s.Store.YAML, "key_prefix") {
		s.Store.YAML += `, key_prefix: "idem:"`
	}

	var b strings.Builder
	fmt.Fprintf(&b, "server: {listen: %q%s}\n", addr, more(s.Server))
	fmt.Fprintf(&b, "admin: {listen: %q%s}\n", admin, more(s.Admin))
	fmt.Fprintf(&b, "upstream: {url: %q%s}\n", s.UpstreamURL, more(s.Upstream))
	fmt.Fprintf(&b, "store: {%s}\n", s.Store.YAML)
	if s.Control != "" {
		fmt.Fprintf(&b, "control: {%s}\n", s.Control)
	}
	if s.Limits != "" {
		fmt.Fprintf(&b, "limits: {%s}\n", s.Limits)
	}
	if s.Log == "" {
		s.Log = "level: debug" // so that checkLog also sees debug messages
	}
	fmt.Fprintf(&b, "log: {%s}\n", s.Log)
	if s.Tracing != "" {
		fmt.Fprintf(&b, "tracing: {%s}\n", s.Tracing)
	}
	if s.Defaults != "" {
		fmt.Fprintf(&b, "defaults: {%s}\n", s.Defaults)
	}
	fmt.Fprintf(&b, "routes:\n%s\n", s.Routes)
	return b.String()
}

// passwords returns the passwords in a configuration, including those in URLs.
func passwords(yaml string) []string {
	var found []string
	for _, m := range regexp.MustCompile(`://[^/@\s"]*:([^/@\s"]+)@|password: *"?([^",}\s]+)`).FindAllStringSubmatch(yaml, -1) {
		if password := m[1] + m[2]; len(password) >= 8 {
			found = append(found, password)
		}
	}
	return found
}

// WriteFile writes content to file, replacing [StorePathPlaceholder] with a path in the file's
// directory.
func WriteFile(t *testing.T, file, content string) {
	t.Helper()
	content = strings.ReplaceAll(content, StorePathPlaceholder, filepath.Join(filepath.Dir(file), "store", "idemproxy.db"))
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// MiB is the number of bytes in a mebibyte.
const MiB = 1 << 20

// WithLimits appends a limits section to routes.
func WithLimits(routes, limits string) string { return routes + "\nlimits: {" + limits + "}" }

// AccountPaymentsRoute is like [PaymentsRoute], but scopes keys by the X-Account header.
const AccountPaymentsRoute = `  - {name: payments, path: /pay, identity_header: X-Account}`

// OutcomeRoutes returns the routes /hold and /release, which differ only in on_unknown_outcome.
func OutcomeRoutes(lease time.Duration) string {
	return fmt.Sprintf(`
  - {name: hold, path: /hold, lease: %v}
  - {name: release, path: /release, lease: %v, on_unknown_outcome: release}`, lease, lease)
}

// Lease durations for tests. ShortLease is for tests that wait for a lease to expire but is still
// long enough to allow for a slow claim. RenewedLease is long enough to tolerate a renewal that is
// 5 seconds late. Other tests use the default of 30 seconds.
const (
	ShortLease   = 6 * time.Second
	RenewedLease = 9 * time.Second
)

// StoreTimeout is the store.timeout for tests in which the store fails. It is short because these
// tests wait for it to elapse. It can't be much shorter, because connecting to a healthy store can
// take a second on a busy machine.
const StoreTimeout = 5 * time.Second

// Impatient is the OutageTimeout for tests in which a request must give up when [StoreTimeout] has
// passed.
const Impatient = "2s"

// PaymentsRoute guards /pay with the default settings.
const PaymentsRoute = `  - {name: payments, path: /pay}`

// UploadsRoute is the route that [Proxy.AwaitUploadTimeout] needs. Append it to other routes.
const UploadsRoute = "\n  - {name: uploads, path: /guarded-upload, max_request_body: 1KiB}"

// ResumableRoute is like [WaitingRoute], but records responses of up to 64 MiB.
const ResumableRoute = `  - {name: payments, path: /pay, in_flight: wait, in_flight_wait: 60s, max_response_body: 64MiB}`

// APIKey is a credential that every Proxy treats as a secret.
const APIKey = "sk_test_0123456789abcdef"

// WaitingRoute is like [PaymentsRoute], but concurrent retries wait instead of being rejected.
const WaitingRoute = `  - {name: payments, path: /pay, in_flight: wait, in_flight_wait: 60s}`
