package upstream

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestConfig(t *testing.T) {
	if faults := DefaultConfig().Validate(); len(faults) > 0 {
		t.Errorf("the defaults have faults: %v", faults)
	}
	for _, test := range []struct {
		change         func(*Config)
		path, fragment string
	}{
		{func(c *Config) { c.ConnectTimeout = 0 }, "connect_timeout", "more than 0"},
		{func(c *Config) { c.ResponseTimeout = -time.Second }, "response_timeout", "more than 0"},
		{func(c *Config) { c.MaxIdleConns = 0 }, "max_idle_conns", "at least 1"},
		{func(c *Config) { c.TLS.CAFile = "a" }, "tls", "not https"},
		{func(c *Config) { c.URL = "h2c://up:1"; c.TLS.CertFile, c.TLS.KeyFile = "c", "k" }, "tls", "not https"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.CertFile = "c" }, "tls.cert_file", "tls.key_file beside it"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.KeyFile = "k" }, "tls.key_file", "tls.cert_file beside it"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.ServerName = "up:443" }, "tls.server_name", "a name alone"},
		{func(c *Config) { c.URL = "https://up"; c.TLS.CAFile, c.TLS.InsecureSkipVerify = "a", true }, "tls.ca_file", "no effect"},
	} {
		c := DefaultConfig()
		test.change(&c)
		faults := c.Validate()
		if len(faults) != 1 || faults[0].Path != test.path || !strings.Contains(faults[0].Message, test.fragment) {
			t.Errorf("faults %q, want one at %s: …%s…", faults, test.path, test.fragment)
		}
	}
	if faults := (Config{}).Validate(); len(faults) != 4 {
		t.Errorf("faults %v, want all at once", faults)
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
			t.Errorf("%s: %v, faults %v", url, err, c.Validate())
		}
	}
	for url, fragment := range map[string]string{
		"":                             "must begin with",
		"localhost:3000":               "must begin with",
		"127.0.0.1:3000":               "not a URL",
		"http:localhost":               "has no host: use http://host:port",
		"h2c://":                       "has no host: use h2c://host:port",
		"http://:3000":                 "has no host",
		"http://localhost/api":         "must end after the host",
		"http://localhost?a=SEKRIT":    "neither query nor fragment",
		"http://localhost/#SEKRIT":     "neither query nor fragment",
		"http://user:SEKRIT@localhost": "no user or password",
		"http://localhost:SEKRIT":      "not a URL",
		"http://localhost/%zzSEKRIT":   "not a URL",
		"unix://run/app.sock":          "must begin with",
		"unix:///run/app.sock?SEKRIT":  "neither query nor fragment",
	} {
		c := DefaultConfig()
		c.URL = url
		faults := c.Validate()
		if len(faults) != 1 || faults[0].Path != "url" || !strings.Contains(faults[0].Message, fragment) || strings.Contains(fmt.Sprint(faults), "SEKRIT") {
			t.Errorf("%s: %v", url, faults)
		}
		if _, err := New(c, nil); err == nil || strings.Contains(err.Error(), "SEKRIT") {
			t.Errorf("%s: %v", url, err)
		}
	}
}
