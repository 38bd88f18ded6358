package pgstore_test

import (
	"slices"
	"strings"
	"testing"

	"idemproxy/internal/store/pgstore"
)

func TestValidate(t *testing.T) {
	const password = "hunter2"
	for name, c := range map[string]struct {
		change func(*pgstore.Config)
		paths  string
	}{
		"default":              {func(*pgstore.Config) {}, "url"},
		"wrong":                {func(c *pgstore.Config) { *c = pgstore.Config{URL: "http://u:" + password + "@h/d", Table: "a;b"} }, "connect_timeout max_conns purge_interval table url"},
		"bad port":             {func(c *pgstore.Config) { c.URL = "postgres://u:" + password + "@h:port/d" }, "url"},
		"two URLs":             {func(c *pgstore.Config) { c.URL, c.URLFile = "postgres://h/d", "/f" }, "url_file"},
		"table without schema": {func(c *pgstore.Config) { c.URL, c.Table = "postgres://h/d", "t" }, "table"},
		"two passwords": {func(c *pgstore.Config) {
			c.URL, c.PasswordFile, c.Username = "postgres://u:"+password+"@h/d", "/f", "v"
		}, "password username"},
		"good": {func(c *pgstore.Config) { c.URL, c.Table = "postgres://u:"+password+"@h/d", "s.t_1" }, ""},
	} {
		cfg := pgstore.DefaultConfig()
		c.change(&cfg)
		var paths []string
		for _, f := range cfg.Validate(true) {
			paths = append(paths, f.Path)
			if strings.Contains(f.Message, password) || f.Message == "" {
				t.Errorf("%s: got message %q, want a non-empty one without the password", name, f.Message)
			}
		}
		slices.Sort(paths)
		if got := strings.Join(paths, " "); got != c.paths {
			t.Errorf("%s: got errors at %q, want %q", name, got, c.paths)
		}
	}
	if f := pgstore.DefaultConfig().Validate(false); len(f) > 0 {
		t.Errorf("unused section: got %v, want no errors", f)
	}
	bad := pgstore.DefaultConfig()
	bad.URL = "postgres://u:" + password + "@h/d?sslmode=none"
	if _, err := pgstore.Open(bad, "", 1, nil); err == nil || strings.Contains(err.Error(), password) {
		t.Errorf("Open: got %v, want an error without the password", err)
	}
}
