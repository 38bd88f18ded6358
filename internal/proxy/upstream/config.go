package upstream

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"idemproxy/internal/config/setting"
)

// Config is the service behind the proxy.
type Config struct {
	// URL is http://host:port, https://host:port, h2c://host:port or unix:///path/to.sock.
	URL string `yaml:"url"`
	// ConnectTimeout bounds dialling and, for https, the handshake.
	ConnectTimeout time.Duration `yaml:"connect_timeout"`
	// ResponseTimeout limits the wait for the complete response to a guarded request. After that, the
	// outcome is unknown. A route can override it.
	ResponseTimeout time.Duration `yaml:"response_timeout"`
	// KeepAlive uses the service's connections again. Without it each request gets a new one, except for logins
	// that belong to a connection (NTLM, Negotiate).
	KeepAlive bool `yaml:"keep_alive"`
	// MaxIdleConns is how many connections are kept for the next requests.
	MaxIdleConns int `yaml:"max_idle_conns"`
	// PreserveHost forwards the client's Host, otherwise the upstream's own is sent.
	PreserveHost bool `yaml:"preserve_host"`
	// TLS is how an https upstream is verified, and what the proxy shows it.
	TLS TLS `yaml:"tls"`
}

// TLS has the files of an https upstream, in PEM.
type TLS struct {
	// CAFile is a file with the authorities that the upstream's certificate is verified against,
	// instead of the machine's.
	CAFile string `yaml:"ca_file"`
	// CertFile is the certificate that the proxy shows. Renewed files are taken up without
	// a restart.
	CertFile string `yaml:"cert_file"`
	// KeyFile is its key.
	KeyFile string `yaml:"key_file"`
	// ServerName is the name that the upstream's certificate must have, and that it is asked for
	// (SNI), instead of the host of upstream.url.
	ServerName string `yaml:"server_name"`
	// InsecureSkipVerify takes any certificate: for tests only.
	InsecureSkipVerify bool `yaml:"insecure_skip_verify"`
}

// DefaultConfig has the defaults of the upstream section.
func DefaultConfig() Config {
	return Config{
		URL:             "http://127.0.0.1:3000",
		ConnectTimeout:  5 * time.Second,
		ResponseTimeout: 5 * time.Minute,
		KeepAlive:       true,
		MaxIdleConns:    256,
		PreserveHost:    true,
	}
}

// Validate returns what is wrong with the upstream section.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	target, err := c.target()
	f.Require(err == nil, "url", "%v", err)
	f.Require(c.ConnectTimeout > 0, "connect_timeout", "must be more than 0, such as 5s")
	f.Require(c.ResponseTimeout > 0, "response_timeout", "must be more than 0, such as 5m")
	f.Require(c.MaxIdleConns > 0, "max_idle_conns", "must be at least 1")
	f.Require(c.TLS.CertFile == "" || c.TLS.KeyFile != "", "tls.cert_file", "needs tls.key_file beside it")
	f.Require(c.TLS.KeyFile == "" || c.TLS.CertFile != "", "tls.key_file", "needs tls.cert_file beside it")
	f.Require(!strings.ContainsAny(c.TLS.ServerName, ":/"), "tls.server_name", "must be a name alone, such as api.example.com")
	f.Require(c.TLS.CAFile == "" || !c.TLS.InsecureSkipVerify, "tls.ca_file", "has no effect while tls.insecure_skip_verify takes any certificate")
	f.Require(target == nil || target.Scheme == "https" || c.TLS == TLS{}, "tls", "has no effect: upstream.url is not https")
	return f
}

// target parses the URL. Its errors never repeat it: it may hold a password.
func (c Config) target() (*url.URL, error) {
	u, err := url.Parse(c.URL)
	switch {
	case err != nil:
		return nil, errors.New("not a URL: use http://host:port, https://host:port, h2c://host:port or unix:///path/to.sock")
	case u.User != nil:
		return nil, errors.New("must hold no user or password")
	case u.RawQuery != "" || u.Fragment != "":
		return nil, errors.New("must have neither query nor fragment")
	case u.Scheme == "unix" && u.Host == "" && strings.HasPrefix(u.Path, "/"):
		return u, nil
	case u.Scheme != "http" && u.Scheme != "https" && u.Scheme != "h2c":
		return nil, errors.New("must begin with http://, https://, h2c:// or unix:///")
	case u.Hostname() == "":
		return nil, fmt.Errorf("has no host: use %s://host:port", u.Scheme)
	case u.Path != "" && u.Path != "/":
		return nil, errors.New("must end after the host: requests are forwarded with their own path")
	}
	return u, nil
}
