package memstore

import (
	"time"

	"idemproxy/internal/config/setting"
)

// Config bounds the store inside the process. When it is full, new claims are refused; what
// is alive is never evicted.
type Config struct {
	// MaxEntries is the most claims and records that may live at a time.
	MaxEntries int `yaml:"max_entries"`
	// MaxBytes is how much memory entries may take before new claims are refused. Each counts with its key, its
	// data and 256 bytes. 0 means a quarter of the container's memory, at most 256 MiB.
	MaxBytes setting.Size `yaml:"max_bytes"`
	// CleanupInterval is the time between two removals of what has expired. Room that is
	// needed earlier is taken from expired entries at once.
	CleanupInterval time.Duration `yaml:"cleanup_interval"`
}

// DefaultConfig is the section of an empty configuration.
func DefaultConfig() Config {
	return Config{MaxEntries: 200_000, CleanupInterval: 60 * time.Second}
}

// Validate returns what is wrong with the section.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	f.Require(c.MaxEntries > 0, "max_entries", "must be more than 0")
	f.Require(c.MaxBytes >= 0, "max_bytes", "must not be negative")
	f.Require(c.CleanupInterval > 0, "cleanup_interval", "must be more than 0")
	return f
}
