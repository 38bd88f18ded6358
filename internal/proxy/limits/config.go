package limits

import "idemproxy/internal/config/setting"

// Config bounds what guarded requests may take of this process. Past either bound a
// request gets 503 overloaded, and nothing is claimed.
type Config struct {
	// MaxConcurrent limits the number of concurrent guarded requests, counted from the end of their upload.
	// Above it, only replays are served. 0 means no limit.
	MaxConcurrent int `yaml:"max_concurrent"`
	// MaxBufferedBytes bounds the bodies of guarded requests and responses in memory. 0 means a
	// quarter of the container's memory, at most 256 MiB.
	MaxBufferedBytes setting.Size `yaml:"max_buffered_bytes"`
}

// DefaultConfig returns the defaults of the limits section.
func DefaultConfig() Config { return Config{MaxConcurrent: 1024} }

// Validate returns what is wrong with the limits section.
func (c Config) Validate() setting.Errors {
	var f setting.Errors
	f.Require(c.MaxConcurrent >= 0, "max_concurrent", "must not be negative; 0 means no bound")
	return f
}
