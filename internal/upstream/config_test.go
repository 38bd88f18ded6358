package upstream

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestConfig(t *testing.T) {
	if errs := DefaultConfig().Validate(); len(errs) > 0 {
		t.Errorf("default configuration: got errors %v, want none", errs)
	}
	for _, test := range []struct {
		change         func(*Config)
		path, fragment string
	}{
		{func(c *Config) { c.ResponseTimeout = -time.Second }, "response_timeout", "a positive duration"},
		{func(c *Config) { c.MaxConnectionAge = 10 }, "max_connection_age", "at least 1s"},
		{func(c *Config) { c.Capacity = -1 }, "capacity", "must not be negative"},
		{func(c *Config) { c.MaxIdleConns = 0 }, "max_idle_conns", "at least 1"},
		{func(c *Config) { c.TLS.CAFile = "a" }, "tls", "unless upstream.url begins with https://"},
		{func(c *Config) { c.URL = "h2c://up:1"; c.TLS.CertFile, c.TLS.KeyFile = "c", "k" }, "tls", "unless upstream.url begins with https://"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.CertFile = "c" }, "tls.cert_file", "requires tls.key_file"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.KeyFile = "k" }, "tls.key_file", "requires tls.cert_file"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.ServerName = "up:443" }, "tls.server_name", "a host name without a scheme or port"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.CAFile, c.TLS.InsecureSkipVerify = "a", true }, "tls.ca_file", "no effect"},
	} {
		c := DefaultConfig()
		test.change(&c)
		errs := c.Validate()
		if len(errs) != 1 || errs[0].Path != test.path || !strings.Contains(errs[0].Message, test.fragment) {
			t.Errorf("got errors %q, want one at %s containing %q", errs, test.path, test.fragment)
		}
	}
	if errs := (Config{}).Validate(); len(errs) != 3 {
		t.Errorf("got errors %v, want 3", errs)
	}
}

func TestURL(t *testing.T) {
	for _, url := range []string{
		"http://127.0.0.1:3000", "http://localhost", "http://[::1]:3000", "https://api.example.com", "h2c://127.0.0.1:50051",
		"http://127.0.0.1:3000/", "HTTP://LOCALHOST:80", "unix:///run/app.sock",
	} {
		c := DefaultConfig()
		c.URL = url
		if _, err := New(c, nil); err != nil || len(c.Validate()) > 0 {
			t.Errorf("%s: got %v from New and %v from Validate, want no errors", url, err, c.Validate())
		}
	}
	for url, fragment := range map[string]string{
		"":                             "must begin with",
		"localhost:3000":               "must begin with",
		"127.0.0.1:3000":               "not a valid URL",
		"http:localhost":               "has no host; use http://host:port",
		"h2c://":                       "has no host; use h2c://host:port",
		"http://:3000":                 "has no host",
		"http://localhost/api":         "must not contain a path",
		"http://localhost?a=SEKRIT":    "must not contain a query or fragment",
		"http://localhost/#SEKRIT":     "must not contain a query or fragment",
		"http://user:SEKRIT@localhost": "must not contain a user name or password",
		"http://localhost:SEKRIT":      "not a valid URL",
		"http://localhost/%zzSEKRIT":   "not a valid URL",
		"unix://run/app.sock":          "must begin with",
		"unix:///run/app.sock?SEKRIT":  "must not contain a query or fragment",
	} {
		c := DefaultConfig()
		c.URL = url
		errs := c.Validate()
		if len(errs) != 1 || errs[0].Path != "url" || !strings.Contains(errs[0].Message, fragment) || strings.Contains(fmt.Sprint(errs), "SEKRIT") {
			t.Errorf("%s: got errors %v, want one containing %q and no secret", url, errs, fragment)
		}
		if _, err := New(c, nil); err == nil || strings.Contains(err.Error(), "SEKRIT") {
			t.Errorf("%s: got %v, want an error without the secret", url, err)
		}
	}
}
