package limits

import "idemproxy/internal/setting"

// Config limits the resources that guarded requests may use in this instance. A request that
// exceeds a limit gets 503 overloaded, and its key is not claimed.
type Config struct {
	// MaxConcurrent limits the number of concurrent guarded requests. At the limit, only replays
	// are served. 0 means no limit.
	MaxConcurrent int `yaml:"max_concurrent"`
	// MaxBufferedBytes limits the memory for buffered bodies of guarded requests and responses. 0
	// means a quarter of the container's memory, at most 256 MiB.
	MaxBufferedBytes setting.Size `yaml:"max_buffered_bytes"`
}

// DefaultConfig returns the defaults of the limits section.
func DefaultConfig() Config { return Config{MaxConcurrent: 1024} }

// Validate returns the validation errors of the limits section.
func (c Config) Validate() setting.Errors {
	var errs setting.Errors
	errs.Require(c.MaxConcurrent >= 0, "max_concurrent", "must not be negative; 0 means no limit")
	return errs
}
