package redisstore

import (
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/redis/go-redis/v9"

	"idemproxy/internal/config/setting"
)

// elsewhere names the settings for what other clients read from a URL's query.
var elsewhere = map[string]string{
	"ssl":                    "rediss:// instead of redis://",
	"tls":                    "rediss:// instead of redis://",
	"ssl_cert_reqs":          "tls.insecure_skip_verify, if it is none",
	"skip_verify":            "tls.insecure_skip_verify",
	"ssl_ca_certs":           "tls.ca_file",
	"ssl_certfile":           "tls.cert_file",
	"ssl_keyfile":            "tls.key_file",
	"password":               "password",
	"username":               "username",
	"addr":                   "addresses",
	"master_name":            "master_name",
	"max_connections":        "pool_size",
	"pool_size":              "pool_size",
	"dial_timeout":           "connect_timeout",
	"connect_timeout":        "connect_timeout",
	"read_timeout":           "store.timeout",
	"socket_timeout":         "store.timeout",
	"socket_connect_timeout": "connect_timeout",
}

// parseURL reads a Redis URL. Its errors hold nothing of it, since it may hold a password.
func parseURL(secret setting.Secret) (*redis.Options, error) {
	scheme, rest, found := strings.Cut(secret.Reveal(), "://")
	switch scheme = strings.ToLower(scheme); {
	case !found && strings.Contains(rest+scheme, ",") && strings.Contains(scheme, "="):
		return nil, errors.New("is a connection string of .NET: give host:port in addresses, the password in password, and tls: {enabled: true} for ssl=True")
	case !found:
		return nil, errors.New("must begin with redis://, or rediss:// for TLS")
	case strings.Contains(scheme, "sentinel"):
		return nil, errors.New("names Sentinels: give them in addresses, and the master in master_name")
	case scheme == "valkey", scheme == "valkeys":
		scheme = strings.Replace(scheme, "valkey", "redis", 1)
	}
	if scheme != "unix" {
		end := strings.IndexAny(rest+"/", "/?#")
		if strings.Contains(rest[end:], "@") {
			return nil, errors.New("has a / ? or # before its @: in a password write %2F, %3F and %23, or give it in password or password_file")
		}
		if strings.Contains(rest[strings.LastIndex(rest[:end], "@")+1:end], ",") {
			return nil, errors.New("names several servers: give them in addresses")
		}
	}
	address := scheme + "://" + rest
	if u, err := url.Parse(address); err == nil {
		for name := range u.Query() {
			if setting := elsewhere[strings.ToLower(name)]; setting != "" {
				return nil, fmt.Errorf("has the parameter %s, which is not read here: leave it out and use %s", name, setting)
			}
			if name != "db" {
				return nil, errors.New("has a parameter that is not known here: leave it out; only db is read")
			}
		}
	}
	opts, err := redis.ParseURL(address)
	if err != nil {
		return nil, errors.New("not a Redis URL: use redis://[user[:password]@]host[:port][/db], rediss:// for TLS, or unix:///path/to.sock; in a password, %, # and the like must be percent-encoded")
	}
	return opts, nil
}
