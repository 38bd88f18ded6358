package pgstore

import (
	"errors"
	"io/fs"
	"regexp"
	"time"

	"idemproxy/internal/config/setting"
)

// Config says where PostgreSQL is and how to use it.
type Config struct {
	// URL is postgres://[user[:password]@]host[:port]/database[?sslmode=…], with libpq's
	// parameters. Of several hosts, the one that can be written to is used.
	URL setting.Secret `yaml:"url"`
	// URLFile is a file with the URL, read when the store is opened; its user and password
	// are read again for every new connection.
	URLFile string `yaml:"url_file"`
	// Username is for the user, if the URL has none.
	Username string `yaml:"username"`
	// Password is for the password, if the URL has none. It needs no percent-encoding.
	Password setting.Secret `yaml:"password"`
	// PasswordFile is a file with the password, read again for every new connection, such as a
	// token that a sidecar renews.
	PasswordFile string `yaml:"password_file"`
	// ConnectTimeout bounds the time to make a connection. Operations don't wait that long: the proxy goes on
	// connecting in the background. connect_timeout in the URL goes first. Each of several hosts has 2s at most.
	ConnectTimeout time.Duration `yaml:"connect_timeout"`
	// Table is schema.table.
	Table string `yaml:"table"`
	// AutoMigrate makes the table, and its schema, before it is used for the first time.
	AutoMigrate bool `yaml:"auto_migrate"`
	// PurgeInterval is the time between two removals of what has expired.
	PurgeInterval time.Duration `yaml:"purge_interval"`
	// MaxConns is the most connections to the server.
	MaxConns int `yaml:"max_conns"`
}

// DefaultConfig is the section of an empty configuration.
func DefaultConfig() Config {
	return Config{ConnectTimeout: 5 * time.Second, Table: "idemproxy.idempotency_keys", AutoMigrate: true, PurgeInterval: time.Minute, MaxConns: 10}
}

// tableName is two names: without a schema, each connection would look for a table of its own.
// PostgreSQL cuts names after 63 bytes, and that of the index is longer than the table's.
var tableName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,47}\.[a-z_][a-z0-9_]{0,47}$`)

// Validate returns what is wrong with the section. Only a store that is used needs a URL.
func (c Config) Validate(used bool) setting.Errors {
	var f setting.Errors
	f.Require(c.URL == "" || c.URLFile == "", "url_file", "contradicts url: set one of them")
	if c.URL != "" && c.URLFile == "" {
		_, err := parseURL(c.URL.Reveal())
		f.Require(err == nil || errors.As(err, new(*fs.PathError)), "url", "%v", err) // files may be elsewhere
		user, password, _ := splitURL(c.URL.Reveal())
		f.Require(user == "" || c.Username == "", "username", "contradicts url, which has a user: set one of them")
		f.Require(password == "" || c.Password == "" && c.PasswordFile == "", "password", "or password_file contradicts url, which has a password: set one of them")
	}
	f.Require(c.Password == "" || c.PasswordFile == "", "password_file", "contradicts password: set one of them")
	f.Require(c.ConnectTimeout > 0, "connect_timeout", "must be more than 0")
	f.Require(c.URL != "" || c.URLFile != "" || !used, "url", "is needed, or url_file: %s", urlForm)
	f.Require(tableName.MatchString(c.Table), "table", "must be schema.name, each of at most 48 lower-case letters, digits and _, not beginning with a digit")
	f.Require(c.PurgeInterval > 0, "purge_interval", "must be more than 0")
	f.Require(c.MaxConns >= 1 && c.MaxConns <= 10_000, "max_conns", "must be 1 to 10000")
	return f
}
