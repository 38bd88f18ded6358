// Package store opens the store that a configuration names. Each store has a package of its own
// with its settings; storetest defines what a correct one does.
package store

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/filestore"
	"idemproxy/internal/store/memstore"
	"idemproxy/internal/store/pgstore"
	"idemproxy/internal/store/redisstore"
)

// Config is the `store` section of the configuration: which store keeps the claims and
// records, and where. Only the section named by Type may be set.
type Config struct {
	// Type says where they are kept.
	Type string `yaml:"type"`
	// KeyPrefix begins every key. Services on one Redis or PostgreSQL need one each; the replicas of a
	// service share it.
	KeyPrefix string `yaml:"key_prefix"`
	// Timeout bounds one store operation, everything included: waiting for a connection,
	// dialling, repeating. An operation may end a little later, never much.
	Timeout time.Duration `yaml:"timeout"`
	// CompressAbove compresses claims and records larger than this; 0 means none.
	CompressAbove setting.Size `yaml:"compress_above"`
	// Memory bounds the store inside the process: full, it refuses new claims.
	Memory memstore.Config `yaml:"memory"`
	// File is the store of one machine, on its disk.
	File filestore.Config `yaml:"file"`
	// Redis is where Redis is: url (or url_file) for one server, addresses for a Cluster,
	// addresses and master_name for Sentinel; with none of them redis://127.0.0.1:6379/0.
	Redis redisstore.Config `yaml:"redis"`
	// Postgres is where PostgreSQL is, and how it is used.
	Postgres pgstore.Config `yaml:"postgres"`
	// Encryption encrypts claims and records, in every store.
	Encryption EncryptionConfig `yaml:"encryption"`
}

// DefaultConfig is the store section of an empty configuration.
func DefaultConfig() Config {
	return Config{
		Type:      "memory",
		KeyPrefix: "idem:",
		Timeout:   500 * time.Millisecond,
		Memory:    memstore.DefaultConfig(),
		File:      filestore.DefaultConfig(),
		Redis:     redisstore.DefaultConfig(),
		Postgres:  pgstore.DefaultConfig(),
	}
}

// Open opens the store that the configuration names. It does not wait for a server: a store whose
// server is down opens, fails call by call, and recovers by itself. It fails if the configuration
// is wrong (see Validate) or a file that it names can't be read.
func Open(c Config) (driver.Store, error) {
	var errs []error
	for _, f := range c.Validate() {
		errs = append(errs, fmt.Errorf("store.%s: %s", f.Path, f.Message))
	}
	if len(errs) > 0 {
		return nil, fmt.Errorf("open store: %w", errors.Join(errs...))
	}
	encoding, err := newEncoding(c)
	if err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	var s driver.Store
	switch c.Type {
	case "memory":
		s = memstore.Open(c.Memory)
	case "file":
		s, err = filestore.Open(c.File, c.Timeout)
	case "redis":
		s, err = redisstore.Open(c.Redis, c.KeyPrefix, c.Timeout)
	case "postgres":
		s, err = pgstore.Open(c.Postgres, c.KeyPrefix, c.Timeout)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s store: %w", c.Type, err)
	}
	return encoded{s, encoding}, nil
}

// Evicted returns how many keys the server of a store was seen to evict since it was opened, of
// whatever program.
func Evicted(s driver.Store) int64 {
	switch s := s.(type) {
	case measured:
		return Evicted(s.Store)
	case encoded:
		return Evicted(s.Store)
	case *redisstore.Store:
		return s.Evicted()
	}
	return 0
}

// Validate returns everything that is wrong with the section, paths relative to it, such as
// "redis.url". No message holds a secret.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	f.Require(c.Timeout >= time.Millisecond, "timeout", "must be at least 1ms")
	notPrintable := func(r rune) bool { return r < 0x21 || r > 0x7e }
	f.Require(c.KeyPrefix != "" && !strings.ContainsFunc(c.KeyPrefix, notPrintable), "key_prefix", "must be printable ASCII without spaces, and not empty")
	f.Require(c.CompressAbove >= 0, "compress_above", "must not be negative; 0 means no compression")
	f.Nest("encryption", c.Encryption.validate())
	sections := []struct {
		name    string
		faults  setting.Errors
		isUnset bool
	}{
		{"memory", c.Memory.Validate(), isDefault(c.Memory, memstore.DefaultConfig())},
		{"file", c.File.Validate(), isDefault(c.File, filestore.DefaultConfig())},
		{"redis", c.Redis.Validate(), isDefault(c.Redis, redisstore.DefaultConfig())},
		{"postgres", c.Postgres.Validate(c.Type == "postgres"), isDefault(c.Postgres, pgstore.DefaultConfig())},
	}
	known := false
	for _, s := range sections {
		known = known || s.name == c.Type
	}
	f.Require(known, "type", "unknown store: use memory, file, redis or postgres")
	for _, s := range sections {
		f.Nest(s.name, s.faults)
		f.Require(!known || s.name == c.Type || s.isUnset, s.name, "has no effect while type is %s: set type: %s, or leave this out", c.Type, s.name)
	}
	return f
}

func isDefault(section, byDefault any) bool { return reflect.DeepEqual(section, byDefault) }

// MultiInstanceWarnings returns what is probably not meant where several replicas are likely;
// paths stand relative to the section.
func (c Config) MultiInstanceWarnings() setting.Errors {
	if c.Type != "memory" && c.Type != "file" {
		return nil
	}
	return setting.Errors{{Path: "type", Message: "is " + c.Type + ", which one replica has for itself, and this is Kubernetes: a retry that reaches another replica, or this one after it was moved, is executed again; use redis or postgres"}}
}
