package redisstore

import (
	"fmt"
	"net"
	"time"

	"idemproxy/internal/config/setting"
)

// Config says where Redis is and how to talk to it. URL (or URLFile) names one server, or the
// one address of a Cluster; so does Addresses, which may also name several of a Cluster, or,
// with MasterName, the Sentinels. With none of them it is redis://127.0.0.1:6379/0.
type Config struct {
	// URL is redis://[user[:password]@]host[:port][/db], rediss://… for TLS, or
	// unix://[user[:password]@]/path/to.sock[?db=N].
	URL setting.Secret `yaml:"url"`
	// URLFile is a file with the URL, read when the store is opened.
	URLFile string `yaml:"url_file"`
	// Addresses are the servers of a Cluster, one server, or, with master_name, Sentinels:
	// host:port, each.
	Addresses []string `yaml:"addresses"`
	// MasterName makes the addresses those of Sentinels that know this master.
	MasterName string `yaml:"master_name"`
	// DB is the number of the database, beside addresses; a url has its own.
	DB int `yaml:"db"`
	// Cluster is auto, true or false: whether the one address given is that of a Cluster, as
	// managed services have it. auto asks the server; with several addresses it is one.
	Cluster string `yaml:"cluster"`
	// Sentinel is how to log in at the Sentinels; by default, as at Redis itself.
	Sentinel SentinelConfig `yaml:"sentinel"`
	// Username is for servers with ACLs; not beside a url with a user.
	Username string `yaml:"username"`
	// Password belongs to username; give it here, in password_file or in the url.
	Password setting.Secret `yaml:"password"`
	// PasswordFile is a file with the password, read again for every new connection, so
	// that a rotated password needs no restart.
	PasswordFile string `yaml:"password_file"`
	// TLS is on with rediss:// or when anything is set here.
	TLS TLSConfig `yaml:"tls"`
	// ConnectTimeout bounds TCP, TLS and login of a new connection. Operations don't wait that long: a
	// connection that comes too late for one is used by the next.
	ConnectTimeout time.Duration `yaml:"connect_timeout"`
	// PoolSize is the most connections to one server; 0 means 64.
	PoolSize int `yaml:"pool_size"`
	// WaitReplicas is how many replicas must have a claim before it counts. Records wait for them too. It narrows the
	// window in which a failover loses one; it does not close it.
	WaitReplicas int `yaml:"wait_replicas"`
	// RequireNoeviction makes sure that Redis evicts no claims, because an evicted claim is a double execution.
	// The proxy doesn't start on a Redis that may evict. While running, it rejects new keys with 503 unless
	// their master reports the policy noeviction, or eviction_policy says so.
	RequireNoeviction bool `yaml:"require_noeviction"`
	// EvictionPolicy stands in for what some services don't report: set noeviction if their console
	// says so. What Redis reports counts more.
	EvictionPolicy string `yaml:"eviction_policy"`
}

// SentinelConfig is what Sentinels have of their own.
type SentinelConfig struct {
	// Username is for Sentinels with ACLs.
	Username string `yaml:"username"`
	// Password is that of the Sentinels.
	Password setting.Secret `yaml:"password"`
	// PasswordFile is a file with the password, read again for every new connection.
	PasswordFile string `yaml:"password_file"`
	// TLS is whether they speak TLS, with the settings of tls.
	TLS *bool `yaml:"tls"`
}

// TLSConfig is TLS towards Redis. It is on with a rediss:// URL or when any field is set.
type TLSConfig struct {
	// Enabled is for TLS where nothing else here is needed. false: only Sentinels have it.
	Enabled *bool `yaml:"enabled"`
	// CAFile is a file with the certificates to trust instead of the system's, in PEM.
	CAFile string `yaml:"ca_file"`
	// CertFile is the client's certificate in PEM, read again for every new connection.
	CertFile string `yaml:"cert_file"`
	// KeyFile is its key.
	KeyFile string `yaml:"key_file"`
	// InsecureSkipVerify accepts every certificate.
	InsecureSkipVerify bool `yaml:"insecure_skip_verify"`
	// ServerName is the name to expect in the certificate instead of the host dialled.
	ServerName string `yaml:"server_name"`
}

const (
	defaultURL            = "redis://127.0.0.1:6379/0"
	defaultPoolSize       = 64
	defaultConnectTimeout = 5 * time.Second
)

// DefaultConfig is the section of an empty configuration.
func DefaultConfig() Config { return Config{Cluster: "auto", ConnectTimeout: defaultConnectTimeout} }

// Validate returns what is wrong with the section. It opens nothing.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	f.Require(c.URL == "" || c.URLFile == "", "url_file", "contradicts url: set one of them")
	f.Require(len(c.Addresses) == 0 || c.URL == "" && c.URLFile == "", "addresses", "contradicts url: set one of them")
	for i, a := range c.Addresses {
		_, port, err := net.SplitHostPort(a)
		f.Require(err == nil && port != "", fmt.Sprintf("addresses[%d]", i), "must be host:port")
	}
	f.Require(c.MasterName == "" || len(c.Addresses) > 0, "master_name", "needs addresses, those of the Sentinels")
	f.Require(c.DB == 0 || len(c.Addresses) > 0, "db", "is for addresses: a url ends with /%d", c.DB)
	f.Require(c.DB >= 0, "db", "must not be negative")
	f = append(f, c.validateCluster()...)
	f.Require(c.Sentinel == (SentinelConfig{}) || c.MasterName != "", "sentinel", "has no effect without master_name")
	f.Nest("sentinel", c.Sentinel.validate())
	hasPassword := c.Password != "" || c.PasswordFile != ""
	f.Require(c.Password == "" || c.PasswordFile == "", "password_file", "contradicts password: set one of them")
	f.Require(c.Username == "" || hasPassword, "username", "has no effect without password or password_file")
	if c.URL != "" {
		u, err := parseURL(c.URL)
		if err != nil {
			f.Add("url", "%s", err)
		} else {
			f.Require(u.Network != "unix" || !c.TLS.enabled(false), "tls", "has no effect on a Unix socket")
			f.Require(u.TLSConfig == nil || c.TLS.enabled(true), "tls.enabled", "contradicts rediss:// in url")
			f.Require(u.Username == "" && u.Password == "" || !hasPassword, "url", "holds a user or password, and username, password or password_file too: set one of them")
		}
	}
	sentinelTLS := c.Sentinel.TLS != nil && *c.Sentinel.TLS
	f.Require(sentinelTLS || c.TLS.Enabled == nil || *c.TLS.Enabled || c.TLS == TLSConfig{Enabled: c.TLS.Enabled}, "tls.enabled", "is false, so nothing else there has an effect")
	f.Nest("tls", c.TLS.validate())
	f.Require(c.PoolSize >= 0, "pool_size", "must not be negative; 0 means %d", defaultPoolSize)
	f.Require(c.ConnectTimeout >= 0, "connect_timeout", "must not be negative; 0 means %v", defaultConnectTimeout)
	f.Require(c.WaitReplicas >= 0, "wait_replicas", "must not be negative")
	f.Require(c.EvictionPolicy == "" || c.EvictionPolicy == noeviction, "eviction_policy", "must be %s, or be left out: every other policy may evict claims", noeviction)
	return f
}

func (c Config) validateCluster() setting.Errors {
	var f setting.Errors
	switch c.Cluster {
	case "", "auto":
	case "true":
		f.Require(c.MasterName == "", "cluster", "contradicts master_name: a Cluster has no Sentinels")
		f.Require(c.DB == 0, "db", "a Cluster has database 0 only")
	case "false":
		f.Require(len(c.Addresses) < 2 || c.MasterName != "", "cluster", "contradicts addresses: several are those of a Cluster")
	default:
		f.Add("cluster", "must be auto, true or false")
	}
	f.Require(c.DB == 0 || len(c.Addresses) < 2 || c.MasterName != "", "db", "several addresses are those of a Cluster, which has database 0 only")
	return f
}

func (c SentinelConfig) validate() setting.Errors {
	var f setting.Errors
	f.Require(c.Password == "" || c.PasswordFile == "", "password_file", "contradicts password: set one of them")
	f.Require(c.Username == "" || c.Password != "" || c.PasswordFile != "", "username", "has no effect without password or password_file")
	return f
}

// enabled reports whether TLS is to be used, where a URL may have asked for it.
func (c TLSConfig) enabled(byURL bool) bool {
	if c.Enabled != nil {
		return *c.Enabled
	}
	return byURL || c != TLSConfig{}
}

func (c TLSConfig) validate() setting.Errors {
	var f setting.Errors
	f.Require((c.CertFile == "") == (c.KeyFile == ""), "cert_file", "cert_file and key_file must be set together")
	f.Require(!c.InsecureSkipVerify || c.CAFile == "", "ca_file", "has no effect with insecure_skip_verify")
	return f
}
