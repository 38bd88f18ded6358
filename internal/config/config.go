package config

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy"
	"idemproxy/internal/proxy/control"
	"idemproxy/internal/proxy/health"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/router"
	"idemproxy/internal/proxy/tracing"
	"idemproxy/internal/proxy/upstream"
	"idemproxy/internal/store"
)

// A Config is everything that idemproxy can be told. Each section belongs to the package
// it configures.
type Config struct {
	// Server is where requests arrive.
	Server proxy.ServerConfig `yaml:"server"`
	// Admin is for probes and metrics; nothing on it changes anything.
	Admin health.Config `yaml:"admin"`
	// Control is for operators: keys, status, drain, reload and log level; off unless it is
	// given an address.
	Control control.Config `yaml:"control"`
	// Upstream is the service behind the proxy.
	Upstream upstream.Config `yaml:"upstream"`
	// Limits are for guarded requests; past either they get 503 overloaded, and nothing is
	// claimed.
	Limits limits.Config `yaml:"limits"`
	// Store holds claims and records. Only the section of the type that is chosen may be set.
	Store store.Config `yaml:"store"`
	// Log is what is written to standard error.
	Log LogConfig `yaml:"log"`
	// Tracing exports spans over OTLP.
	Tracing tracing.Config `yaml:"tracing"`
	// Defaults is what every route starts from; name, methods, host, path, query, headers and
	// release_redirects are no part of it. It is checked in the routes. What a route sets replaces
	// other spellings of the same here, as identity does identity_header.
	Defaults policy.Rule `yaml:"defaults"`
	// Routes are the rules; what one doesn't say is taken from defaults. The most specific
	// path wins; what none matches passes through unguarded.
	Routes []policy.Rule `yaml:"routes"`

	origins map[string]Origin
}

// LogConfig says what is logged, to standard error.
type LogConfig struct {
	// Level is the least severe level that is logged.
	Level Level `yaml:"level"`
	// Format is how a line looks.
	Format Format `yaml:"format"`
	// Access logs one line a request, at level info.
	Access bool `yaml:"access"`
}

// A Level is how severe a log line is.
type Level string

// The levels, from the least severe.
const (
	LevelDebug Level = "debug"
	LevelInfo  Level = "info"
	LevelWarn  Level = "warn"
	LevelError Level = "error"
)

// A Format is how log lines look.
type Format string

// The formats of a log line.
const (
	FormatJSON    Format = "json"    // one JSON object
	FormatConsole Format = "console" // for people
)

// Default is the configuration of an empty file.
func Default() Config {
	return Config{
		Server:   proxy.DefaultServerConfig(),
		Admin:    health.DefaultConfig(),
		Upstream: upstream.DefaultConfig(),
		Limits:   limits.DefaultConfig(),
		Store:    store.DefaultConfig(),
		Log:      LogConfig{Level: LevelInfo, Format: FormatJSON, Access: true},
		Tracing:  tracing.DefaultConfig(),
		Defaults: policy.DefaultRule(),
	}
}

// Origin is where a setting was given, as file:line:column, "environment NAME" or
// "flag --name"; for what a route took from defaults it is the place there. It is
// "default" for what nobody set.
func (c *Config) Origin(path string) string {
	if at, ok := c.origins[c.given(path)]; ok {
		return at.String()
	}
	return "default"
}

// given is the path where a setting was given: that in defaults if the route took it from
// there.
func (c *Config) given(path string) string {
	_, field, ofRoute := strings.Cut(path, "].")
	_, own := c.origins[path]
	if _, shared := c.origins["defaults."+field]; shared && ofRoute && !own && strings.HasPrefix(path, "routes[") {
		return "defaults." + field
	}
	return path
}

// Validate returns everything that is wrong.
func (c *Config) Validate() setting.Errors {
	var f setting.Errors
	f.Nest("server", c.Server.Validate())
	f.Nest("admin", c.Admin.Validate())
	f.Nest("control", c.Control.Validate())
	f.Nest("upstream", c.Upstream.Validate())
	f.Nest("limits", c.Limits.Validate())
	f.Nest("store", c.Store.Validate())
	f.Nest("log", c.Log.Validate())
	f.Nest("tracing", c.Tracing.Validate())
	for i := range c.Routes {
		rule := fmt.Sprintf("routes[%d]", i)
		f.Nest(rule, c.Routes[i].Validate())
		c.checkStatuses(&f, rule, &c.Routes[i])
	}
	for _, conflict := range router.Validate(c.Routes) {
		methods := strings.TrimSuffix(conflict.Path, "path") + "methods"
		known := slices.ContainsFunc(f, func(other setting.Error) bool { return other.Path == conflict.Path || within(methods, other.Path) })
		f.Require(known, conflict.Path, "%s", conflict.Message)
	}
	c.checkNames(&f)
	c.checkBodies(&f)
	c.checkAddresses(&f)
	return f
}

// Validate returns what is wrong with the log section.
func (c LogConfig) Validate() setting.Errors {
	var f setting.Errors
	f.Require(slices.Contains([]Level{LevelDebug, LevelInfo, LevelWarn, LevelError}, c.Level), "level", "must be debug, info, warn or error")
	f.Require(c.Format == FormatJSON || c.Format == FormatConsole, "format", "must be json or console")
	return f
}

// ownKeys are the fields of a route that defaults can't set.
func ownKeys() []string {
	return []string{"name", "methods", "host", "path", "query", "headers", "release_redirects"}
}

// checkNames checks that no two routes share a name.
func (c *Config) checkNames(f *setting.Errors) {
	first := map[string]int{}
	for i, r := range c.Routes {
		j, taken := first[r.Name]
		if !taken {
			first[r.Name] = i
		}
		f.Require(!taken || r.Name == "", fmt.Sprintf("routes[%d].name", i), "is the name of routes[%d] too; names tell routes apart in metrics and logs", j)
	}
}

// checkStatuses checks that no status is in both lists of a rule. What nobody wrote into
// unknown_statuses, or only into that of defaults, doesn't count beside a route's own release_statuses.
func (c *Config) checkStatuses(f *setting.Errors, rule string, r *policy.Rule) {
	path := rule + ".unknown_statuses"
	if _, own := c.origins[rule+".release_statuses"]; own && c.given(path) != path {
		return
	}
	for status := 200; status < 600; status++ {
		unknown := slices.ContainsFunc(r.UnknownStatuses, func(s policy.StatusSet) bool { return s.Has(status) })
		if unknown && r.Releases(status) && c.Origin(path) != "default" {
			f.Add(path, "has %d, and release_statuses has it too; take it out of one of them", status)
			return
		}
	}
}

// checkBodies checks that the largest body that a route takes fits into memory: there
// would be no room for it however often a client came back.
func (c *Config) checkBodies(f *setting.Errors) {
	for i, r := range c.Routes {
		if r.Mode == policy.ModeEnforce && r.MaxRequestBody >= c.Limits.MaxBufferedBytes.OrMemoryShare() {
			f.Add("limits.max_buffered_bytes", "must be more than max_request_body of every route, and routes[%d].max_request_body (%d bytes) is not less: such a body would be refused as overloaded for ever; raise the one or lower the other", i, int64(r.MaxRequestBody))
			return
		}
	}
}

// checkAddresses checks that the proxy doesn't forward to itself, and that its listeners
// differ.
func (c *Config) checkAddresses(f *setting.Errors) {
	if u, err := url.Parse(c.Upstream.URL); err == nil && u.Scheme != "unix" {
		port := cmp.Or(u.Port(), map[string]string{"http": "80", "h2c": "80", "https": "443"}[u.Scheme])
		ours := []string{c.Server.Listen, c.Admin.Listen, c.Control.Listen}
		own := slices.ContainsFunc(ours, func(listen string) bool { return reaches(u.Hostname(), port, listen) })
		f.Require(!own, "upstream.url", "leads to this proxy itself, to server.listen, admin.listen or control.listen; it must lead to the service behind it")
	}
	const taken = "needs the same port as %s; give each its own"
	f.Require(!overlap(c.Admin.Listen, c.Server.Listen), "admin.listen", taken, "server.listen")
	withServer := overlap(c.Control.Listen, c.Server.Listen)
	f.Require(!withServer, "control.listen", taken, "server.listen")
	f.Require(withServer || !overlap(c.Control.Listen, c.Admin.Listen), "control.listen", taken, "admin.listen")
}

// overlap reports whether only one of two addresses can be listened on.
func overlap(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(strings.Replace(a, "localhost:", "127.0.0.1:", 1))
	hostB, portB, errB := net.SplitHostPort(strings.Replace(b, "localhost:", "127.0.0.1:", 1))
	samePort := errA == nil && errB == nil && portA == portB && portA != "0"
	return samePort && (hostA == hostB || everywhere(hostA) || everywhere(hostB))
}

// everywhere reports whether a listener on host takes every address of the machine.
func everywhere(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

// reaches reports whether connecting to host:port on this machine surely ends at the
// listen address.
func reaches(host, port, listen string) bool {
	listenHost, listenPort, err := net.SplitHostPort(listen)
	if err != nil || listenPort != port || port == "0" {
		return false
	}
	loopback := func(h string) bool { ip := net.ParseIP(h); return h == "localhost" || ip != nil && ip.IsLoopback() }
	return strings.EqualFold(host, listenHost) || loopback(host) && (everywhere(listenHost) || listenHost == "localhost")
}
